"""What topics keep in the store: each item in one place, each message once, what was missed named."""

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio
from redis.asyncio import Redis

from rmb_peer.gossip import abandoned_lists
from rmb_peer.gossip.core.publication import Publication
from rmb_peer.gossip.store import FULL, NO_LIST, PUSHED, REPEATED, TOO_OLD, Push, TopicStore
from rmb_peer.gossip.subscribers import Subscriber, Subscribers, message_of
from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import Subscription
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store.address import StoreAddress
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url


@pytest_asyncio.fixture
async def store(redis: "Redis") -> AsyncIterator[TopicStore]:
    made = TopicStore(StoreAddress.of(redis))
    yield made
    await made.close()


def push(number: int, *, epoch: int = 5, kind: str = "m", author: str = "7 news") -> Push:
    return Push("mine", author, epoch, number, kind, b'{"num":%d,"missed":' % number)


async def missed(redis: Any) -> list[tuple[int, Any]]:
    """Number and `missed` of each entry, oldest first."""
    entries = map(json.loads, reversed(await redis.lrange("mine", 0, -1)))
    return [(entry["num"], entry["missed"]) for entry in entries]


async def test_a_batch_is_found_again_until_it_is_done(redis: Any, store: TopicStore) -> None:
    """What a crashed gateway took, the next one takes again; what came meanwhile waits."""
    await redis.lpush(keys.PUBLICATIONS, "a", "b")
    assert await store.publications.take() == [b"a", b"b"]
    await redis.lpush(keys.PUBLICATIONS, "c")
    assert await store.publications.take() == [b"a", b"b"]
    await store.published({"1 news": b"x"}, {"news": (5, 1)})
    assert await store.publications.take() == [b"c"]
    assert (await store.outbox(), await store.numbers()) == ({"1 news": b"x"}, {"news": (5, 1)})


async def test_each_message_once(redis: Any, store: TopicStore) -> None:
    """A script that runs again pushes nothing, and a hole is named."""
    assert await store.push([push(3), push(4)]) == [PUSHED, PUSHED]
    assert await store.push([push(3), push(4), push(7)]) == [REPEATED, REPEATED, PUSHED]
    assert await store.push([push(1, author="8 news")]) == [PUSHED]
    assert await missed(redis) == [(3, None), (4, None), (7, [5, 6]), (1, None)]


async def test_an_author_that_lost_its_store(redis: Any, store: TopicStore) -> None:
    """It counts from 1 again, in a later epoch; what it sent before does not come back."""
    assert await store.push([push(9), push(2, epoch=6), push(10)]) == [PUSHED, PUSHED, TOO_OLD]
    assert await missed(redis) == [(9, None), (2, [1, 1])]


async def test_old_messages_are_for_those_who_know_the_author(redis: Any, store: TopicStore) -> None:
    """What was sent before a subscription is none of its messages; what one of its authors sent is."""
    assert await store.push([push(1, kind="o"), push(2), push(3, kind="o")]) == [REPEATED, PUSHED, PUSHED]


async def test_a_full_list(redis: Any, store: TopicStore) -> None:
    """It takes nothing more; when there is room again, its reader is told what it lacks."""
    await redis.lpush("mine", *["{}"] * keys.LIST_ENTRIES_MAX)
    assert await store.push([push(4), push(5), push(5, kind="n")]) == [FULL, FULL, FULL]
    await redis.delete("mine")
    assert await store.push([push(5, kind="n"), push(6)]) == [PUSHED, PUSHED]
    assert await missed(redis) == [(5, [4, 5]), (6, None)]


async def test_a_notice_for_a_full_list_is_no_undelivered_message(redis: Any, store: TopicStore) -> None:
    await redis.lpush("mine", *["{}"] * keys.LIST_ENTRIES_MAX)
    lists, reader = Subscribers(store, None), Subscriber(Subscription(None, "news", "mine"), 0.0)
    task = asyncio.create_task(lists.run())
    for number in (1, 2, 3):
        publication = Publication(1, number, 1, None, b"x")
        lists.give(reader, 9, publication, message_of("news", 9, publication))
        await lists.written()
        lists.name_missed(reader)
        await lists.written()
    await end_tasks([task])
    assert (lists.counts["not delivered"], reader.behind[9].number) == (3, 3)


async def test_no_list(redis: Any, store: TopicStore) -> None:
    """A program that has gone, or chose the name of something else."""
    await redis.set("mine", keys.CALLER_GONE)
    assert await store.push([push(1)]) == [NO_LIST]


async def test_a_list_in_use_does_not_expire(redis: Any, store: TopicStore) -> None:
    """An unread error would take the messages behind it along."""
    await redis.lpush("mine", '{"num":0,"missed":null}')
    await redis.expire("mine", 100)
    assert await store.push([push(1)]) == [PUSHED]
    assert await redis.ttl("mine") == -1


@pytest.mark.parametrize("topic", ["news", "with blanks", "ümlaut"])
async def test_names_with_anything_in_them(topic: str, store: TopicStore) -> None:
    """Names of topics are texts of programs."""
    await store.published({f"1 {topic}": b"x"}, {topic: (5, 1)})
    await store.keep_neighbors({topic: (7, 8)})
    assert (await store.numbers(), await store.neighbors()) == ({topic: (5, 1)}, {topic: (7, 8)})


async def test_subscribers_get_large_json(redis: Any, store: TopicStore) -> None:
    lists, text = Subscribers(store, None), "x" * 1_000_000
    live = Subscriber(Subscription(None, "news", "live"), 0.0)
    held = Subscriber(Subscription(None, "news", "held"), 0.0, held=[])
    for number, data in enumerate((f'"{text}"', f'"{text}', "7"), 1):
        publication = Publication(1, number, 1, "application/json", data.encode())
        value = message_of("news", 9, publication)
        for reader in (live, held):
            lists.give(reader, 9, publication, value)
    lists.release(held)
    task = asyncio.create_task(lists.run())
    await lists.written()
    await end_tasks([task])
    for name in ("live", "held"):
        entries = map(json.loads, await redis.lrange(name, 0, -1))
        assert [one.get("json") or one["json_omitted"] for one in entries] == [7, "not_json", text]


@pytest_asyncio.fixture
async def small_store(redis, monkeypatch):
    """Lists without a reader hold three entries, and a check is always due."""
    monkeypatch.setattr(keys, "LIST_ENTRIES_MAX", 3)
    monkeypatch.setattr(abandoned_lists, "CHECK_S", 0)
    made = TopicStore(StoreAddress.of(redis))
    yield made
    await made.close()


async def test_only_a_list_that_is_read_takes_a_backlog(redis, small_store):
    assert await small_store.push([push(number) for number in (1, 2, 3, 4)]) == [PUSHED] * 3 + [FULL]
    await redis.rpop("mine")
    for author in ("8 news", "9 news"):
        assert await small_store.push([push(number, author=author) for number in range(1, 9)]) == [PUSHED] * 8


@pytest.mark.parametrize("entries_max", [2, 3, 5])
@pytest.mark.usefixtures("small_store")
async def test_the_operator_can_limit_a_list_that_is_read(redis, entries_max):
    store = TopicStore(StoreAddress.of(redis), entries_max=entries_max)
    try:
        await store.push([push(1)])
        await redis.rpop("mine")
        last = entries_max + 2
        assert await store.push([push(number) for number in range(2, last + 1)]) == [PUSHED] * entries_max + [FULL]
        await redis.rpop("mine")
        await store.push([push(last + 1)])
        assert (await missed(redis))[-1] == (last + 1, [last, last])
    finally:
        await store.close()


async def test_a_reader_of_a_quiet_topic_may_be_restarting_when_a_backlog_comes(redis, small_store):
    await small_store.push([push(1)])
    await redis.rpop("mine")
    for _ in range(20):
        await small_store.check_reader("mine", b"")
    assert await small_store.push([push(number) for number in range(2, 10)]) == [PUSHED] * 8


@pytest.mark.parametrize("has_expired", [False, True])
async def test_an_abandoned_backlog_gives_its_room_back(redis, small_store, has_expired):
    lists = Subscribers(small_store, None)
    watch = abandoned_lists.AbandonedLists(small_store, lists)
    reader = Subscriber(Subscription(None, "news", "mine"), 0.0)
    await watch.look_after([reader])
    reader.has_ended = has_expired
    await small_store.push([push(1)])
    await redis.rpop("mine")
    await small_store.push([push(number) for number in range(2, 10)])
    for length in (7, 6):
        await redis.rpop("mine")
        for _ in range(9):
            await watch.look_after([] if has_expired else [reader, reader])
        assert await redis.llen("mine") == length
    await watch.look_after([])
    assert [number for number, _ in await missed(redis)] == [4, 5, 6, 0]
    assert json.loads(await redis.lindex("mine", 0))["err"]["code"] == 410
    assert reader.dropped == lists.counts["not delivered"] == 3
    assert await small_store.push([push(10)]) == [FULL]
