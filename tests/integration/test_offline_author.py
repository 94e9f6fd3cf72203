"""What a site publishes while it has no relay."""

import json
import time

import pytest

from rmb_peer.commands import dead, topic
from rmb_peer.gossip.core.publication import decode, encode
from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import NewPublication, write_publication
from tests.support.processes import run_here
from tests.support.programs import network, payload
from tests.support.topics import LIST, heard, publish, subscribe
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def receipt(place, name):
    await place.redis.lpush(keys.PUBLICATIONS, write_publication(NewPublication("r", name, b"x", None, "my-ret")))
    return await place.pop()


async def age_outbox(place):
    """Make the stored publications with a receipt a day old, and expire the marks that prevent a second receipt."""
    for field, value in (await place.redis.hgetall(keys.TOPIC_OUTBOX)).items():
        head, _, content = value.partition(b"\n")
        if b"my-ret" in head:
            old = decode(content)._replace(sent_at_ms=int(time.time() - 86_400) * 1000)
            await place.redis.hset(keys.TOPIC_OUTBOX, field, head + b"\n" + encode(old))
    await place.redis.delete(*await place.redis.keys(f"{keys.MARKS}*"))


async def test_each_message_arrives_or_is_a_dead_letter(tmp_path):
    async with network(tmp_path, (), ()) as net:
        shop, office = net.sites
        store = ("--redis", shop.store.url)
        await subscribe(office, "alarms")
        await subscribe(office, "logs", "logs")
        assert "warning" not in await receipt(shop, "unheard")
        await net.relay.stop()

        async def is_warned():
            return "no relay" in (await receipt(shop, "unheard")).get("warning", "")

        await until(is_warned)
        said = await run_here(topic.main, "say", "alarms", "fire", *store)
        assert said.code == 0
        assert "no relay" in said.err
        await subscribe(shop, "alarms", last=1)
        assert await heard(shop, 1) == [(shop.twin, 1, "fire")]
        texts = [f"{number:8128}" for number in range(2048 + 3)]
        await publish(shop, "logs", *texts)
        await until(lambda: shop.redis.xlen(keys.DEAD), equals=3)
        await receipt(shop, "unheard")

        await shop.gateway.kill()
        await age_outbox(shop)
        await shop.gateway.start()
        await publish(shop, "alarms", "smoke")
        assert await heard(shop, 1) == [(shop.twin, 2, "smoke")]
        await net.relay.start()
        assert await heard(office, 2) == [(shop.twin, 1, "fire"), (shop.twin, 2, "smoke")]
        logs = await office.pop_all(2048, "logs")
        assert [payload(each).decode() for each in logs] == texts[3:]
        assert [each["missed"] for each in logs if each["missed"]] == [[1, 3]]

        letters = (await run_here(dead.main, "list", "--json", *store)).out.splitlines()
        assert ["offline" in json.loads(each)["reason"] for each in letters] == [True] * 3
        assert (await run_here(dead.main, "retry", "--all", *store)).code == 0
        assert [text for _, _, text in await heard(office, 3, "logs")] == texts[:3]
        assert not await office.redis.exists(LIST, "logs")
        assert not await shop.redis.exists(LIST, "my-ret", keys.PUBLICATIONS)
