"""What a finished request leaves in Redis: marks in shared sets, and packed records."""

import os
import uuid

import pytest
from redis.exceptions import ResponseError

from rmb_peer.queues import keys
from rmb_peer.queues.base import DamagedRecord, Delivery, DeliveryResult, PendingRequest, RequestEnding
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.deliver_script import DELIVER, deliver_arguments
from rmb_peer.queues.records.answered import PACK_RECORDS, AnsweredRecords
from rmb_peer.queues.records.marks import were_delivered
from rmb_peer.store.data_format import COMPACT_FORMAT, DataUnfit, check_format
from tests.support.queue_parts import new_queues
from tests.support.services import valkey

pytestmark = pytest.mark.slow

DELIVERED, REPEATED, LATE = DeliveryResult.DELIVERED, DeliveryResult.REPEATED, DeliveryResult.LATE
PACKS = keys.ANSWERED_PREFIX + "ab"


@pytest.fixture
async def site(tmp_path):
    async with valkey(tmp_path) as (server, redis):
        queues = new_queues(await connect(server.url), random_bytes=os.urandom)
        yield queues, redis
        await queues.close()


def request(mark, life_s=300):
    return Delivery("list", b"request", (mark,), life_s)


def response(record, mark="first"):
    return Delivery("ret", b"response", (mark + record.uid,), 1800, RequestEnding.of(record, 7, ours=False))


async def answered(queues, count):
    """Record and answer requests whose records share their packs."""
    common = {"wants_json": True, "command": "echo", "written": "@shops", "member": "shop", "expected": 3}
    records = [PendingRequest(f"ab{uuid.uuid4()}", str(n), "ret", 300, (7,), **common) for n in range(count)]
    await queues.remember(records)
    assert await queues.deliver([response(one) for one in records]) == [DELIVERED] * count
    return records


async def pack(queues, records):
    packer = AnsweredRecords(queues.store)
    for one in records:
        packer.add(one, *response(one).marks)
    await packer.write()


async def test_a_finished_request_is_small_and_still_takes_further_responses(site):
    queues, redis = site
    records = await answered(queues, 40 * PACK_RECORDS)
    await queues.settle(["1-0"])
    await redis.delete("ret")
    assert not await redis.keys(keys.BACKLOG_PREFIX + "*")
    assert sum([await redis.memory_usage(key, 0) for key in await redis.keys()]) < 45 * len(records)
    assert 0 < await redis.ttl(PACKS) <= 302
    some = records[::99]
    assert await were_delivered(queues.store, [response(some[0]).marks, ("new",)], [some[0].uid]) == [True, False]
    assert await queues.recall([*(one.uid for one in some), "ab-unknown"]) == [*some, None]
    assert set(await queues.deliver([response(one) for one in some])) == {REPEATED}
    assert await queues.deliver([response(some[1], "second")] * 2) == [DELIVERED, REPEATED]
    assert await redis.ttl(*await redis.keys(keys.MARKS + ":*")) > 0


async def test_packing_revives_no_record_and_ends_no_pending_one(site):
    queues, redis = site
    expired, rolled_back, *others = records = await answered(queues, PACK_RECORDS)
    await redis.delete(keys.BACKLOG_PREFIX + expired.uid)
    await queues.remember([rolled_back])
    await redis.zadd(PACKS, {"expired": 1})
    await redis.config_set("maxmemory", 1)
    await pack(queues, records * 2)  # as after a lost reply
    await redis.config_set("maxmemory", 0)
    assert await redis.zcard(PACKS) == 1
    assert await queues.recall([one.uid for one in records]) == [None, rolled_back, *others]
    assert [one.waiting for one in await queues.overdue(1, 10)] == [rolled_back]
    assert await queues.deliver([response(expired, "second")]) == [LATE]


async def test_each_record_of_a_pack_keeps_its_expiry(site):
    queues, redis = site
    short, long, *_ = records = await answered(queues, PACK_RECORDS)
    await redis.expire(keys.BACKLOG_PREFIX + long.uid, 1800)
    await pack(queues, records)
    await redis.zincrby(PACKS, -400, *await redis.zrange(PACKS, 0, 0))  # as after that time
    assert await queues.recall([short.uid, long.uid]) == [None, long]


async def test_a_damaged_pack_routes_nothing(site):
    queues, redis = site
    await pack(queues, records := await answered(queues, PACK_RECORDS))
    ((content, expiry),) = await redis.zpopmin(PACKS)
    await redis.zadd(PACKS, {content[:-1] + bytes([content[-1] ^ 1]): expiry})
    assert isinstance((await queues.recall([records[0].uid]))[0], DamagedRecord)


async def test_a_duplicate_is_found_whatever_its_lifetime(site):
    queues, redis = site
    lives_s = range(100, 86400, 70)
    assert set(await queues.deliver([request(str(life_s), life_s) for life_s in lives_s])) == {DELIVERED}
    assert set(await queues.deliver([request(str(life_s), 86400 - life_s) for life_s in lives_s])) == {REPEATED}
    assert len(await redis.keys(keys.MARKS + ":*")) < 32
    assert await were_delivered(queues.store, [("100", "new"), (), ("new",), ("170",)]) == [True, False, False, True]


async def test_a_set_goes_when_its_time_has_passed(site):
    """The other set is from a time when the clock was ahead."""
    queues, redis = site
    times = {"past": 64, "future": 2**40}
    for mark, time in times.items():
        await queues.deliver([request(mark)])
        await redis.rename(f"{keys.MARKS}:{int(await redis.getdel(keys.MARKS))}", f"{keys.MARKS}:{time}")
    await redis.set(keys.MARKS, " ".join(map(str, times.values())))
    await queues.deliver([request("new")])
    assert not await redis.exists(f"{keys.MARKS}:64")
    assert await queues.deliver([request("past"), request("future")]) == [DELIVERED, REPEATED]


async def test_format_2_begins_with_the_first_set(site):
    queues, redis = site
    await redis.set("rmb:seen:old", "")  # a mark of format 1
    await check_format(redis, keys.FORMAT, "Redis")
    assert await queues.deliver([request("old"), request("new")]) == [REPEATED, DELIVERED]
    assert await redis.sunion(await redis.keys("rmb:marks:*")) == {b"Cn08PLmC9xv4fPrc"}  # a stored format
    await check_format(redis, keys.FORMAT, "Redis", newest=COMPACT_FORMAT)
    with pytest.raises(DataUnfit, match=r"install release 0\.5\.0"):
        await check_format(redis, keys.FORMAT, "Redis")
    assert await queues.deliver([request("new")]) == [REPEATED]


async def test_a_damaged_key_loses_and_repeats_nothing_of_its_batch(site):
    queues, redis = site
    one, many = PendingRequest("one", None, "ret", 60, (7,)), PendingRequest("many", None, "ret", 60, (7, 8))
    await queues.remember([one, many])
    await redis.set(keys.OPEN_PREFIX + "many", "no hash")
    batch = [Delivery("list", b"error", (), 0, RequestEnding.of(one, 7, ours=True)), request("a"), response(many)]
    await queues.call(*DELIVER.load)
    for _ in range(2):
        with pytest.raises(ResponseError, match=r"^WRONGTYPE"):  # which the gateway retries
            await queues.call(*DELIVER.words, *deliver_arguments(batch, "000", [0] * 3))
    assert await redis.lrange("list", 0, -1) == [b"request", b"error"]


async def test_a_full_redis_does_not_take_an_opening_for_a_duplicate(site):
    """The removal of an expired set is a first write, after which Redis would store the opening's mark."""
    queues, redis = site
    opening = Delivery("list", b"", ("mark", "stream:one"), 60, None, 7)
    await redis.set(keys.MARKS, 64)
    await redis.config_set("maxmemory", 1)
    assert await queues.deliver([opening]) == [DeliveryResult.REDIS_FULL]
