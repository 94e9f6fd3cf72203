"""What programs do with topics, on a site of real processes."""

import asyncio
import base64
import json
import re
from collections import Counter
from collections.abc import Callable
from typing import Any

from aiohttp import ClientSession

from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import NewPublication, Subscription, write_publication, write_subscription
from tests.support.programs import Site
from tests.support.waiting import PATIENCE_S

LIST = "my-news"

HTTP = ("--http", "127.0.0.1:0")
DIRECT = ("--direct-listen", "127.0.0.1:0")
"""Only in a network of its own: see `own_network`."""

_SAMPLE = re.compile(r'^rmb_gateway_topic_(?:messages_total\{event=")?([a-z_ ]+)(?:"\})? (\S+)$', re.MULTILINE)


async def subscribe(place: Site, topic: str, list_name: str = LIST, **wishes: Any) -> None:
    """Subscribe, and wait until the subscription has begun."""
    wants = Subscription("begun", topic, list_name, **wishes)
    await place.redis.lpush(keys.SUBSCRIPTIONS, write_subscription(wants))
    begun = await place.pop(list_name)
    assert (begun["ref"], begun["num"], begun["dat"], begun["err"]) == ("begun", 0, None, None)


async def publish(place: Site, topic: str, *texts: str, **fields: Any) -> None:
    """Say something."""
    values = [write_publication(NewPublication(None, topic, text.encode(), None, None, **fields)) for text in texts]
    await place.redis.lpush(keys.PUBLICATIONS, *values)


async def heard(place: Site, count: int, list_name: str = LIST) -> list[tuple[int, int, str]]:
    """Author, number and text of the next messages; nothing may be missing before one."""
    messages = await place.pop_all(count, list_name)
    assert all(not (each["missed"] or each["err"]) for each in messages), messages
    return [(int(each["src"]), each["num"], base64.b64decode(each["dat"]).decode()) for each in messages]


async def joined(*places: Site, topic: str) -> None:
    """Wait until everybody hears everybody."""
    for number, place in enumerate(places):
        await publish(place, topic, f"here is {number}")
    for place in places:
        texts = {text for _, _, text in await heard(place, len(places))}
        assert texts == {f"here is {number}" for number in range(len(places))}


async def lists_for(place: Site, topic: str) -> list[str]:
    """The lists that are subscribed to a topic."""
    pairs = map(json.loads, await place.redis.hkeys(keys.TOPIC_SUBSCRIBERS))
    return [name for name, subscribed in pairs if subscribed == topic]


async def counted(*places: Site) -> Counter[str]:
    """The sum of the metrics of gateways with `HTTP`: `neighbors`, `direct_neighbors`, and messages by event."""
    total: Counter[str] = Counter()
    async with ClientSession() as session:
        for place in places:
            address = (await place.gateway.event("http listening"))["address"]
            async with session.get(f"http://{address}/metrics") as answer:
                total.update({name: int(float(value)) for name, value in _SAMPLE.findall(await answer.text())})
    return total


async def until_counted(condition: Callable[[Counter[str]], object], *places: Site) -> None:
    """Wait until their metrics say something."""
    until_s = asyncio.get_running_loop().time() + PATIENCE_S
    while not condition(counts := await counted(*places)):
        assert asyncio.get_running_loop().time() < until_s, counts
        await asyncio.sleep(0.1)


async def all_direct(*places: Site) -> None:
    """Wait until each has neighbors, and a direct link to all of them."""
    for place in places:
        await until_counted(lambda counts: counts["neighbors"] == counts["direct_neighbors"] > 0, place)
