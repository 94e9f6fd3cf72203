"""Many retries or scheduled messages that are due together, on a real Valkey and with an application's rights."""

import asyncio
import json
import time

import pytest

from rmb_peer.protocol.address import Address
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import incoming_request
from rmb_peer.queues.leasing import janitor, lease_upkeep
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.queues.leasing.stranded import StrandedRequests
from tests.queues.test_retry import redis, request  # noqa: F401
from tests.support.waiting import until

pytestmark = pytest.mark.slow
# ruff: noqa: F811


def member(number, command="x", life_s=86400, payload=b""):
    entry = incoming_request(
        uid=str(number), source=Address(7), command=command, expiration_s=life_s, payload=payload, tags=None,
        schema=None, timestamp_s=int(time.time()), one_way=True,
    )  # fmt: skip
    return b"%017d:%d:%b" % (number, len(command), command.encode()) + entry


async def queued(redis, command="x"):
    return [int(json.loads(raw)["ref"]) for raw in reversed(await redis.lrange("msgbus." + command, 0, -1))]


@pytest.mark.release
async def test_concurrent_janitors_keep_the_order_among_other_members(redis, monkeypatch):
    monkeypatch.setattr(janitor, "DUE_ENTRIES", 7)
    await redis.zadd(keys.LATER, {member(number): 5 for number in range(600)})
    await redis.zadd(keys.LATER, {b"1:1:y" + request(f"u-{number}"): 1 for number in range(20)})
    await redis.zadd(keys.LATER, {member(600): time.time() + 3600})
    await redis.config_set("maxmemory", 1)
    count = 0
    while await redis.zcard(keys.LATER) > 1:
        count += sum(await asyncio.gather(*(Janitor(redis).sweep() for _ in range(4))))
    assert (await queued(redis), count) == (list(range(600)), 620)


async def test_none_loses_its_turn_if_a_passed_member_leaves(redis, monkeypatch):
    monkeypatch.setattr(janitor, "DUE_ENTRIES", 2)
    await redis.zadd(keys.LATER, {(other := b"1:1:y" + request()): 1} | {member(number): 5 for number in range(5)})
    one = Janitor(redis)
    move = one._move

    async def move_and_remove(*arguments):
        moved = await move(*arguments)
        await redis.zrem(keys.LATER, other)
        return moved

    one._move = move_and_remove
    await one.sweep()
    await one.sweep()
    assert await queued(redis) == list(range(5))


@pytest.mark.release
async def test_a_broken_list_and_expired_messages_hold_up_no_others(redis, caplog):
    await redis.set("msgbus.y", "no list")
    await redis.zadd(keys.LATER, {member(n, "yxx"[n % 3], 0 if n % 3 == 2 else 60): 5 for n in range(900)})
    assert await Janitor(redis).sweep() == 600
    assert (await queued(redis), await redis.llen(keys.LOCAL_REPLIES)) == (list(range(1, 900, 3)), 300)
    assert caplog.text.count("cannot queue due requests") == 1
    await redis.delete("msgbus.y")
    await Janitor(redis).sweep()
    assert await queued(redis, "y") == list(range(0, 900, 3))


@pytest.mark.parametrize(("count", "size_bytes", "batch"), [(600, 0, janitor.DUE_ENTRIES), (5, 500_000, 2)])
async def test_a_batch_is_bounded(redis, count, size_bytes, batch):
    await redis.zadd(keys.LATER, {member(number, payload=bytes(size_bytes)): 5 for number in range(count)})
    one = Janitor(redis)
    move = one._move
    sizes = []
    one._move = lambda due: sizes.append(len(due)) or move(due)
    assert (await one.sweep(), max(sizes)) == (count, batch)


async def test_a_gateway_without_leasing_workers_looks_every_second(redis, monkeypatch):
    monkeypatch.setattr(lease_upkeep, "LOOK_EVERY_S", 0.01)
    await redis.zadd(keys.LATER, {member(1): (due_s := time.time() + 0.3)})
    watching = asyncio.create_task(lease_upkeep.GatewayJanitor(redis, StrandedRequests()).watch_stranded())
    await until(lambda: queued(redis))
    assert time.time() >= due_s
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)


async def test_a_hold_stops_only_scheduled_messages_and_ends_by_itself(redis, monkeypatch):
    monkeypatch.setattr(janitor, "DUE_ENTRIES", 2)
    retries = {b"01:1:y" + request("given back"): 6, b"1:1:y" + request("abandoned"): 6}
    await redis.zadd(keys.LATER, {member(number): 5 for number in range(5)} | retries)
    await lease_upkeep.await_workers(redis, is_embedded=True)
    assert await Janitor(redis).sweep() == await redis.llen("msgbus.y") == 2
    await redis.expire(keys.SCHEDULE_HOLD, keys.SCHEDULE_HOLD_KEPT_S - keys.SCHEDULE_HOLD_S)
    await Janitor(redis).sweep()
    assert await queued(redis) == list(range(5))


async def test_a_start_after_an_interrupted_one_holds_again(redis):
    await redis.zadd(keys.LATER, {member(1): 5})
    for _ in range(3):
        await lease_upkeep.await_workers(redis, is_embedded=True)
        assert await Janitor(redis).sweep() == 0
        await redis.expire(keys.SCHEDULE_HOLD, keys.SCHEDULE_HOLD_KEPT_S - keys.SCHEDULE_HOLD_S)


async def test_a_start_with_nothing_due_holds_nothing(redis):
    await redis.zadd(keys.LATER, {member(1): time.time() + 3600})
    await lease_upkeep.await_workers(redis, is_embedded=True)
    assert not await redis.exists(keys.SCHEDULE_HOLD)


async def test_a_worker_releases_retries_but_no_scheduled_message(redis):
    await redis.zadd(keys.LATER, {member(1): 5, b"01:1:y" + request("given back"): 6})
    assert await Janitor(redis, is_worker=True).sweep() == await redis.llen("msgbus.y") == 1
    assert await redis.zrange(keys.LATER, 0, -1) == [member(1)]
