"""A reader of a topic learns of every gap, and a publication that fails is withdrawn."""

import asyncio

import pytest
from redis import Redis

from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import TopicEntry
from rmb_peer.sdk import Client, NoAnswer, NotTaken, TopicGap, topics
from rmb_peer.sdk.topic_reading import TopicReader
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.waiting import PATIENCE_S


def entry(number, run=1, data=b"x", missed=None, error=None):
    return TopicEntry(None, "news", "7", number, data, None, 0, error, missed, run)


def test_a_gap_that_the_gateway_does_not_know_of():
    reader = TopicReader()
    assert [list(reader.read(entry(number)).missed) for number in (3, 4, 7)] == [[], [], [5, 6]]


def test_a_gap_without_a_later_message_is_reported_at_once():
    reader = TopicReader()
    reader.read(entry(2))
    assert reader.read(entry(4, data=None, missed=(1, 4))) == TopicGap(7, range(3, 5))
    assert reader.read(entry(5)).missed == range(3, 5)
    assert reader.read(entry(0, data=None, error=(410, "expired"))) == TopicGap(reason="expired")


def test_a_gap_in_a_new_run_includes_numbers_that_were_read_in_the_old_one():
    """The author went back to 24, and the subscriber's Redis then lost the entry that said so."""
    reader = TopicReader()
    reader.read(entry(32))
    assert reader.read(entry(52, run=2, data=None, missed=(25, 52))) == TopicGap(7, range(25, 53))
    assert reader.read(entry(53, run=2)).missed == range(25, 53)


def test_the_first_message_after_an_interruption_is_marked():
    reader = TopicReader()
    assert not reader.read(entry(1)).interrupted
    reader.read(entry(0, data=None, error=(410, "lost")))
    reader.read(entry(2, data=None, missed=(2, 2)))
    assert [reader.read(entry(number)).interrupted for number in (3, 4, 9)] == [True, False, False]


def test_a_gap_across_a_restart_may_be_larger_than_its_numbers():
    """The author may have gone back during the gap, and used numbers twice. A restart without a gap hides nothing."""
    reader = TopicReader()
    runs = [(1, 1), (2, 2), (9, 3), (10, 3), (4, 4)]
    assert [reader.read(entry(*each)).interrupted for each in runs] == [False, False, True, False, True]


def test_repeats_are_dropped_and_reused_numbers_are_not():
    reader = TopicReader()
    reader.read(entry(4))
    assert reader.read(entry(4)) is None
    assert [reader.read(entry(number, run=2)).restarted for number in (2, 3)] == [True, False]
    assert reader.read(entry(3)) is None


async def test_what_no_gateway_takes_is_withdrawn(redis, redis_url, monkeypatch):
    monkeypatch.setattr(topics, "BEGIN_S", 0.05)
    topic = Client(redis_url).topic("news")
    with pytest.raises(NotTaken):
        await topic.say_all([b"a", b"b"])
    await topic.close()
    assert await redis.llen(keys.PUBLICATIONS) == 0


async def test_a_cancelled_publication_is_withdrawn(redis, redis_url):
    topic = Client(redis_url).topic("news")
    saying = asyncio.create_task(topic.say(b"a"))
    async with asyncio.timeout(PATIENCE_S):
        while not (await redis.info("clients"))["blocked_clients"]:
            await asyncio.sleep(0.01)
    saying.cancel()
    await asyncio.wait([saying])
    await topic.close()
    assert await redis.llen(keys.PUBLICATIONS) == 0


async def test_a_waiting_publisher_reports_what_the_store_has_lost(redis, redis_url, monkeypatch):
    monkeypatch.setattr(topics, "BEGIN_S", 0.05)
    topic, queued = Client(redis_url).topic("news"), []

    def on_wait(reason):
        with Redis.from_url(redis_url) as other:
            queued.append(other.llen(keys.PUBLICATIONS))
            if len(queued) == 3:
                other.flushall()

    with pytest.raises(NoAnswer, match="1 more may be"):
        await topic.say_all([b"a"], on_wait=on_wait)
    await topic.close()
    assert queued == [1, 1, 1, 0]
