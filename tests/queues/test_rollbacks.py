"""A store that is flushed or replaced by an earlier copy, and deadlines from a clock that was ahead."""

import asyncio
import json
import os
from contextlib import AsyncExitStack

import pytest

from rmb_peer.gateway.sending.deadlines import Deadlines
from rmb_peer.gateway.site_store import EmbeddedQueues
from rmb_peer.queues import keys
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.database.large_values import LARGE_BYTES
from rmb_peer.queues.database.redis_queues import RedisQueues
from rmb_peer.queues.lists.dequeue import entry_order
from tests.support.queue_parts import new_queues
from tests.support.services import emptied, put_back, snapshot
from tests.support.waiting import PATIENCE_S, until

FUTURE_ID = "9000000000000-0"


@pytest.fixture
async def redis(store_of_worker):
    async with emptied(store_of_worker):
        client = await connect(store_of_worker)
        yield client
        await client.aclose()


@pytest.fixture
async def start(redis, store_of_worker):
    started = []

    async def start():
        for earlier in started:
            await earlier.close()
        started[:] = [new_queues(await connect(store_of_worker), random_bytes=os.urandom)]
        return started[0]

    yield start
    await started[0].close()


async def take(queues, redis, value, count=1):
    await redis.lpush(keys.LOCAL_REQUESTS, value)
    items = []
    async with asyncio.timeout(PATIENCE_S):
        while len(items) < count:
            items += await queues.take(10)
    return items


@pytest.mark.parametrize("restarts", [False, True])
async def test_outbox_ids_do_not_recur_in_a_stream_that_is_ahead_of_the_clock(redis, start, restarts):
    """Else a new message gets the uid and `once` of an earlier one, and its receiver drops it."""
    await redis.xadd(keys.OUTBOX, {"q": ""}, id=FUTURE_ID, maxlen=0, approximate=False)
    copy, queues, entries = await snapshot(redis), await start(), set()
    for _ in range(3):
        entries.add((await take(queues, redis, "x"))[0].entry)
        queues = await start() if restarts else queues
        await put_back(redis, copy)
    assert len(entries) == 3


async def test_ids_rise_after_a_flush(redis, start):
    await redis.xadd(keys.OUTBOX, {"q": ""}, id=FUTURE_ID, maxlen=0, approximate=False)
    queues = await start()
    (first,) = await take(queues, redis, "1")
    await redis.flushall()
    (second,) = await take(queues, redis, "2")
    assert (second.raw, entry_order(second.entry.encode()) > entry_order(first.entry.encode())) == (b"2", True)


async def test_settled_entries_that_return_are_taken_again_but_not_those_in_flight(redis, start):
    queues = await start()
    (settled,), _ = await take(queues, redis, "settled"), await take(queues, redis, "in flight")
    copy = await snapshot(redis)
    await queues.settle([settled.entry])
    await take(queues, redis, "lost")
    await put_back(redis, copy)
    again, new = await take(queues, redis, "new", count=2)
    assert (again.entry, new.raw) == (settled.entry, b"new")
    await queues.publish(b"{}")
    assert queues.rollbacks.count == 1


@pytest.mark.parametrize("flushed", [False, True])
async def test_keys_that_are_written_once_return(redis, start, flushed, caplog):
    queues = await start()
    key = await queues.uid_key()
    await queues.publish(b"1")
    copy = await snapshot(redis)
    await queues.announce({"twin": "7"})
    await queues.keep_own_record(b"record")
    await queues.publish(b"2")
    assert queues.rollbacks.count == 0
    await put_back(redis, {} if flushed else copy)
    await queues.publish(b"3")
    await queues.publish(b"4")
    assert queues.rollbacks.count == caplog.text.count("Redis has lost data") == 1
    assert await redis.mget(keys.UID_KEY, keys.OWN_RECORD) == [key, b"record"]
    assert (await redis.hget(keys.STATUS, "twin"), await redis.hget(keys.FORMAT, "version")) == (b"7", b"1")


@pytest.mark.parametrize("kind", [RedisQueues, EmbeddedQueues])
@pytest.mark.parametrize("path", ["ordinary", "waiting", "large", "full", "response"])
async def test_the_first_take_after_a_flush_restores_the_uid_key(redis, store_of_worker, kind, path):
    """Else a gateway that is killed before its next heartbeat gives the item another uid."""
    await redis.set(keys.UID_KEY, key := os.urandom(32))
    queues = new_queues(await connect(store_of_worker), kind, random_bytes=os.urandom)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(queues.close)
        await queues.uid_key()
        await take(queues, redis, "before")
        if path == "waiting":
            taking = asyncio.ensure_future(queues.take(10))
            await until(lambda: all(watch.moving for watch in queues._taker._watches))
        await redis.flushall()
        item = b"x" * (LARGE_BYTES if path == "large" else 1)
        await redis.lpush(keys.LOCAL_REPLIES if path == "response" else keys.LOCAL_REQUESTS, item)
        limit = await redis.config_get("maxmemory")
        try:
            if path == "full":
                await redis.config_set("maxmemory", 1)
            (taken,) = await asyncio.wait_for(taking if path == "waiting" else queues.take(10), PATIENCE_S)
        finally:
            await redis.config_set("maxmemory", limit["maxmemory"])
        assert (taken.raw, await redis.get(keys.UID_KEY)) == (item, key)


async def test_a_future_dated_request_times_out_after_its_lifetime(redis, start):
    queues, elapsed_s = await start(), 0
    await queues.remember([PendingRequest("u", "ref", "ret", 60, (7,), 365 * 86400, "1-0")])
    deadlines = Deadlines(queues, lambda: 1000, clock=lambda: elapsed_s)
    assert await deadlines.sweep() == 0
    elapsed_s = 59
    assert await deadlines.sweep() == 0
    elapsed_s = 62
    assert [await deadlines.sweep() for _ in range(2)] == [1, 0]
    assert json.loads(await redis.rpop("ret"))["ref"] == "ref"
