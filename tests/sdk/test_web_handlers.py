"""Topics and ordered lists in a web server's handlers: reads time out, browsers leave, and nobody calls `close`."""

import asyncio
import json

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import complete, topic_message
from rmb_peer.sdk import Client
from tests.sdk.test_shared_connections import blocked, connections, named
from tests.support.waiting import PATIENCE_S, until


def news(number, **fields):
    return complete(topic_message("news", source="7", number=number, now_s=1, **fields))


async def confirm(redis):
    """Confirm the next request as a gateway does, and return its reply list."""
    _, raw = await redis.brpop([keys.SUBSCRIPTIONS, keys.PUBLICATIONS, keys.ORDERED], PATIENCE_S)
    request = json.loads(raw)
    ordered = json.dumps({"ref": request["ref"], "grp": "g", "src": "1", "now": 1, "num": 7})
    await redis.lpush(request["ret"], ordered if "grp" in request else news(0, reference=request["ref"]))
    return request["ret"]


async def cancel_every_await(task):
    """Cancel as AnyIO does, and with it Starlette and FastAPI."""
    while task.cancel():
        await asyncio.sleep(0)


async def until_disconnected(redis):
    async def none_is_left():
        return not await connections(redis)

    await until(none_is_left)


async def test_a_cancelled_read_loses_no_message(redis, redis_url):
    confirming = asyncio.create_task(confirm(redis))
    async with Client(redis_url).topic("news") as topic:
        list_name = await confirming
        reading = asyncio.ensure_future(anext(aiter(topic)))
        await until(lambda: blocked(redis))
        await cancel_every_await(reading)
        await redis.lpush(list_name, news(1, data=b"x"), news(2, data=b"x"))
        assert (await anext(aiter(topic))).number == 1


@pytest.mark.parametrize("kind", ["topic", "unconfirmed topic", "order"])
async def test_a_cancelled_block_cleans_up(redis, redis_url, kind):
    client, reads = Client(named(redis_url)), asyncio.Event()
    handle = client.order("g") if kind == "order" else client.topic("news")

    async def read():
        async with handle:
            reads.set()
            await anext(aiter(handle))

    reading = asyncio.create_task(read())
    if kind == "topic":
        await confirm(redis)
        await reads.wait()
    await until(lambda: blocked(redis))
    await cancel_every_await(reading)
    await until_disconnected(redis)
    if kind != "order":
        assert json.loads(await redis.lindex(keys.SUBSCRIPTIONS, 0))["exp"] == 0


@pytest.mark.parametrize("send", [lambda client: client.topic("news").say(1), lambda client: client.order("g").send(1)])
async def test_a_dropped_handle_closes_its_connections(redis, redis_url, send):
    await asyncio.gather(send(Client(named(redis_url))), confirm(redis))
    await until_disconnected(redis)
