"""What a list gets when an author's clock is wrong, or a store goes back."""

import json

from rmb_peer.gossip.core.authors import AuthorMemory
from rmb_peer.gossip.core.config import Limits
from rmb_peer.gossip.core.messages import Gossip, Held, Stamp
from rmb_peer.gossip.incarnations import AHEAD_MS_MAX, IncarnationLimiter, next_incarnation
from rmb_peer.gossip.store import PUSHED, REPEATED, TOO_OLD, Push
from rmb_peer.queues import keys
from tests.gossip.test_store import redis as redis
from tests.gossip.test_store import redis_url as redis_url
from tests.gossip.test_store import store as store

NOW, YEAR = 1_800_000_000_000, 365 * 86_400_000


def push(number, run, first=1, *, epoch=5, at=None, since=0):
    value = b'{"num":%d,"missed":' % number
    return Push("mine", "7 news", epoch, number, "m", value, run, first, run + number if at is None else at, since)


async def entries(redis):
    found = map(json.loads, reversed(await redis.lrange("mine", 0, -1)))
    return [(entry["num"], entry["missed"], entry.get("restarted", False)) for entry in found]


async def test_numbers_go_on_over_restarts(redis, store):
    pushes = [push(1, 100), push(2, 100), push(2, 100), push(4, 200, 4), push(2, 100), push(3, 100)]
    assert await store.push(pushes, NOW) == [PUSHED, PUSHED, REPEATED, PUSHED, REPEATED, TOO_OLD]
    assert await entries(redis) == [(1, None, False), (2, None, False), (4, [3, 3], False)]


async def test_reused_numbers_are_delivered_and_marked(redis, store):
    pushes = [push(4, 100), push(3, 200, 2), push(4, 200, 2), push(4, 100), push(4, 200, 2)]
    assert await store.push(pushes, NOW) == [PUSHED, PUSHED, PUSHED, REPEATED, REPEATED]
    assert await entries(redis) == [(4, None, False), (3, [2, 2], True), (4, None, False)]


async def test_a_run_from_the_future_neither_silences_nor_repeats(store):
    future = push(1, NOW + YEAR, epoch=NOW + YEAR)
    assert await store.push([future], NOW) == [PUSHED]
    pushes = [push(1, NOW, epoch=NOW), future, push(9, 100), push(2, NOW, epoch=NOW)]
    assert await store.push(pushes, NOW + 10) == [PUSHED, REPEATED, TOO_OLD, PUSHED]


async def test_an_earlier_run_stays_old_under_wrong_clocks(store):
    """First its author's clock was a year ahead, then ours is in 1970."""
    assert await store.push([push(20, NOW - 100, 20), push(5, NOW - 900, at=NOW + YEAR)], NOW) == [PUSHED, TOO_OLD]
    assert await store.push([push(21, NOW - 100, 20)], 60) == [PUSHED]
    assert await store.push([push(6, NOW - 900)], NOW) == [TOO_OLD]


async def test_a_future_epoch_stored_by_a_released_version(redis, store):
    await redis.hset(keys.TOPIC_READ_PREFIX + "mine", "7 news", f"{NOW + YEAR} 9")
    assert await store.push([push(1, 0, epoch=NOW, at=NOW), push(9, 0, epoch=NOW + YEAR)], NOW) == [PUSHED, REPEATED]
    assert await redis.hget(keys.TOPIC_READ_PREFIX + "mine", "7 news") in (f"{NOW} 1", b"%d 1" % NOW)


async def test_upgrades_and_downgrades_are_no_restart(redis, store):
    await redis.hset(keys.TOPIC_READ_PREFIX + "mine", "7 news", "5 2")
    assert await store.push([push(2, 100), push(3, 100), push(4, 0)], NOW) == [REPEATED, PUSHED, PUSHED]
    assert await entries(redis) == [(3, None, False), (4, None, False)]


async def test_an_epoch_from_1970_is_heard_once_the_clock_is_set(redis, store):
    pushes = [push(9, NOW - 50, epoch=NOW - 50), push(1, 60, epoch=60), push(2, 60, epoch=60, at=NOW)]
    assert await store.push(pushes, NOW) == [PUSHED, TOO_OLD, PUSHED]
    assert (await entries(redis))[-1] == (2, [1, 1], True)


async def test_a_flush_is_noticed_and_reported(redis, store):
    await store.push([push(3, 100)], NOW)
    assert not await store.went_back()
    await redis.flushall()
    await store.push([push(4, 100, since=3)], NOW)
    assert [await store.went_back(), await store.went_back()] == [True, False]
    assert await entries(redis) == [(4, [3, 3], False)]


def test_a_lower_incarnation_is_new_unless_it_was_evicted():
    memory = AuthorMemory(1, Limits(lives=2), 600)
    memory.resume((Stamp(7, 900, 3),))
    assert not memory.seen(Stamp(7, 5, 1))
    assert memory.exists(Held(7, 5, 1, 1))
    for life in (5, 6):
        memory.remember(Gossip(Stamp(7, life, 1), b"", 0), 0.0)
    assert memory.seen(Stamp(7, 5, 1))
    assert not memory.seen(Stamp(7, 7, 1))


def test_incarnations_grow_whatever_the_clock_says():
    assert next_incarnation(NOW, NOW + 1) == NOW + 1
    assert next_incarnation(NOW, 60) > NOW


def test_claims_of_neighbors_are_bounded():
    claims, ours = IncarnationLimiter(), Stamp(1, NOW << 20, 3)
    assert not claims.accept(Held(1, ours.incarnation, 1, 3), ours, NOW, 0.0)
    assert not claims.accept(Held(1, (NOW + AHEAD_MS_MAX + 1) << 20, 1, 1), ours, NOW, 0.0)
    ahead = Held(1, (NOW + YEAR) << 20, 1, 1)
    assert 1 <= sum(claims.accept(ahead, ours, NOW, float(second)) for second in range(600)) <= 10
    assert IncarnationLimiter().accept(Held(1, ours.incarnation, 1, 4), ours, NOW, 0.0)
