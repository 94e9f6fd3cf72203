"""Lists that nobody reads leave room in Redis for everything else."""

import asyncio
import time
from contextlib import AsyncExitStack
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import pytest_asyncio
from redis.asyncio import Redis

from rmb_peer.gossip.core.publication import Publication
from rmb_peer.gossip.store import PUSHED, Push, TopicStore
from rmb_peer.gossip.subscribers import Subscriber, Subscribers, message_of
from rmb_peer.gossip.subscriptions import Subscriptions
from rmb_peer.order.store import OrderStore, Position
from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import Subscription
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.capacity import DiskRoom
from tests.support.queue_parts import new_capacity
from tests.support.services import valkey

pytestmark = pytest.mark.slow
LIMIT_BYTES = 96 << 20
ENTRY_BYTES = 250_000


@pytest_asyncio.fixture
async def redis(tmp_path):
    async with valkey(tmp_path, port=0) as (server, _), Redis.from_url(server.url) as client:
        await client.config_set("appendonly", "no")
        await client.config_set("maxmemory", LIMIT_BYTES)
        yield client


@pytest_asyncio.fixture
async def store(redis):
    made = TopicStore(StoreAddress.of(redis))
    yield made
    await made.close()


def push(name, number, kind="m"):
    return Push(name, "7 news", 5, number, kind, b'{"dat":"%s","missed":' % (b"x" * ENTRY_BYTES * (kind == "m")))


async def fill(store, name):
    """Push until a message is dropped, and return the last number."""
    last = 0
    while set(await store.push([push(name, last + step) for step in range(1, 6)])) == {PUSHED}:
        last += 5
    return last + 5


@pytest.mark.release
@pytest.mark.parametrize("rule", ["+memory", "-memory"])
async def test_unread_lists_leave_room_and_learn_what_they_missed(redis, store, rule):
    await redis.execute_command("ACL", "SETUSER", await redis.acl_whoami(), rule)
    last = await fill(store, "unread")
    kept = await redis.llen("unread")
    assert kept * ENTRY_BYTES > LIMIT_BYTES / 2
    assert await store.push([push("unread", last, "n")]) != [PUSHED]
    for name in "ab":
        await fill(store, name)
    await redis.lpush("requests", "x" * ENTRY_BYTES)
    for number in range(1, 4):
        assert await store.push([push("read", number)]) == [PUSHED]
        await redis.rpop("read")
    await redis.delete("unread")
    assert await store.push([push("unread", last, "n")]) == [PUSHED]
    assert (await redis.rpop("unread")).endswith(b"[%d,%d]}" % (kept + 1, last))


async def test_much_memory_does_not_let_a_list_fill_a_small_disk(redis):
    await redis.config_set("maxmemory", 16 << 30)
    capacity = new_capacity(redis.execute_command)
    capacity.disk = lambda: DiskRoom(space_bytes=64 << 20, left_bytes=0)
    async with AsyncExitStack() as stack:
        store = TopicStore(StoreAddress.of(redis), capacity=capacity)
        stack.push_async_callback(store.close)
        assert await fill(store, "unread") * ENTRY_BYTES < 6 << 20


async def test_a_backlog_takes_half_of_the_room(redis, store):
    await store.push([push("slow", 0)])
    await redis.rpop("slow")
    await store.push([push("slow", 1)._replace(author="8 news")])
    await redis.lpush("slow", *["{}"] * keys.LIST_ENTRIES_MAX)
    assert LIMIT_BYTES / 3 < await fill(store, "slow") * ENTRY_BYTES < LIMIT_BYTES / 2


@pytest.mark.release
async def test_a_list_without_room_is_reported_and_keeps_its_subscription(redis, store):
    await fill(store, "unread")
    await redis.config_set("maxmemory", int(0.9 * LIMIT_BYTES))
    lists = Subscribers(store, pytest.fail)
    subscriber = Subscriber(Subscription(None, "news", "unread"), 0)
    publication = Publication(5, 1, 0, None, b"x")
    running = asyncio.create_task(lists.run())
    try:
        lists.give(subscriber, 8, publication, message_of("news", 8, publication))
        await lists.written()
        assert subscriber.overflows
        await redis.delete("unread")
        lists.name_missed(subscriber)
        await lists.written()
        assert not subscriber.overflows
    finally:
        await end_tasks([running])


async def test_a_list_that_stays_full_keeps_its_subscription_and_entries(redis, store):
    await redis.lpush("unread", "{}")
    subscriber = Subscriber(Subscription(None, "news", "unread"), 0, overflows=True)
    topic = SimpleNamespace(subscribers={"unread": subscriber})
    membership = SimpleNamespace(topics={"news": topic})
    await Subscriptions(1, membership, None, None, AsyncMock(), store, time.time, None).look_after()
    assert (topic.subscribers, await redis.ttl("unread")) == ({"unread": subscriber}, -1)


@pytest.mark.release
async def test_a_backlog_of_publications_can_move_to_a_list(redis, store):
    while (await redis.info("memory"))["used_memory"] < 0.92 * LIMIT_BYTES:
        await redis.lpush(keys.PUBLICATIONS, *[b"x" * ENTRY_BYTES] * 4)
    for number in range(1, 40):
        await redis.rpop(keys.PUBLICATIONS)
        assert await store.push([push("slow", number)]) == [PUSHED]


async def test_unread_ordered_lists_leave_room(redis):
    ordered = OrderStore(StoreAddress.of(redis))
    try:
        for group in "ab":
            position = Position()
            obstacle = ""
            while not obstacle:
                values = [(position.number + step, b"x" * ENTRY_BYTES) for step in range(1, 6)]
                position, _, obstacle = await ordered.hand_over(group, position, Position("c", values[-1][0]), values)
                assert (await redis.info("memory"))["used_memory"] < 0.97 * LIMIT_BYTES
            assert obstacle == "full"
    finally:
        await ordered.close()
