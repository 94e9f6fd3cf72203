"""Requests of strangers in the lists of services: they go when they are over, and none takes the room of all."""

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.base import DeadLetter, Delivery, DeliveryResult
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.database.redis_queues import RedisQueues
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.queues.lists import service_lists
from rmb_peer.queues.lists.quotas import ENTRY_BYTES, WaitingLimits
from tests.support.queue_parts import new_queues
from tests.support.requests import entry
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow

DELIVERED, SHARE_USED, NO_ROOM = DeliveryResult.DELIVERED, DeliveryResult.SHARE_USED, DeliveryResult.NO_ROOM
KILO = 1000 * b"x"
COUNTED = len(KILO) + ENTRY_BYTES


def request(command: str, twin: int, value: bytes = KILO, ttl_s: int = 60, mark: str = "") -> Delivery:
    """A request that arrived."""
    return Delivery(keys.command_list(command), value, (mark or os.urandom(8).hex(),), ttl_s, sender=twin)


@asynccontextmanager
async def setup(folder: Path, limits: WaitingLimits = WaitingLimits()) -> AsyncIterator[tuple[RedisQueues, Any, str]]:  # noqa: B008
    """Queues, a client of a program, and the store's URL."""
    async with valkey(folder) as (server, client):
        queues = await queues_of(server.url, limits)
        try:
            yield queues, client, server.url
        finally:
            await queues.close()


async def queues_of(url: str, limits: WaitingLimits) -> RedisQueues:
    return new_queues(await connect(url), random_bytes=os.urandom, waiting_limits=limits)


async def test_a_list_outlives_its_requests(tmp_path: Path) -> None:
    """A local program may push its own job there later. `test_overdue_search.py` has the expiry of each request."""
    async with setup(tmp_path) as (queues, redis, _):
        await redis.lpush("msgbus.of-0.7.0", "request")
        await redis.expire("msgbus.of-0.7.0", 200)
        large = os.urandom(2 * 1024 * 1024)
        await queues.deliver([request("a", 7, ttl_s=1), request("b", 7, large), request("of-0.7.0", 7, ttl_s=300)])
        for name in ("msgbus.a", "msgbus.b", "msgbus.of-0.7.0"):
            assert await redis.ttl(name) > keys.SERVICE_LIST_S - 3600


async def test_overdue_requests_can_be_kept(tmp_path: Path) -> None:
    """For services that work off what came while they were away, as before. They still count."""
    limits = WaitingLimits(bytes_max=4 * COUNTED, keep_overdue=True)
    async with setup(tmp_path, limits) as (queues, redis, _):
        await redis.lpush("msgbus.a", "from an earlier run")
        await redis.expire("msgbus.a", 60)
        assert await queues.deliver([request("a", 7, ttl_s=1), request("b", 7)]) == [DELIVERED, SHARE_USED]
        assert await redis.ttl("msgbus.a") == -1
        await redis.rpop("msgbus.a", 2)
        service_lists_measured_long_ago(queues)
        assert await queues.deliver([request("b", 7)]) == [DELIVERED]


async def test_what_a_program_here_pushed_stays(tmp_path: Path) -> None:
    """A list that it made has no end, whoever adds to it."""
    async with setup(tmp_path) as (queues, redis, _):
        await redis.lpush("msgbus.own", "task")
        assert await queues.deliver([request("own", 7)]) == [DELIVERED]
        assert await redis.ttl("msgbus.own") == -1


async def test_work_that_comes_back_does_not_go_with_younger_requests(tmp_path: Path) -> None:
    """A janitor returns what a dead worker had; its queue then lives as long as that; what is no request has no end."""
    async with setup(tmp_path) as (_, redis, _):
        for command, raw, least_s in (("x", entry(now=int(time.time()), exp=500), 10**8), ("y", b"no request", -1)):
            await redis.lpush(keys.lease_list("dead", "1", command), raw)
            await redis.lpush(f"msgbus.{command}", "short")
            await redis.expire(f"msgbus.{command}", 3)
            await Janitor(redis).sweep()
            assert await redis.llen(f"msgbus.{command}") == 2
            assert await redis.ttl(f"msgbus.{command}") >= least_s
        assert await redis.ttl("msgbus.y") == -1


async def test_one_twin_has_a_quarter_of_a_list(tmp_path: Path) -> None:
    """Others still find room, and the first one again when the service has taken some."""
    async with setup(tmp_path) as (queues, redis, _):
        share = keys.LIST_ENTRIES_MAX // 4
        results = await queues.deliver([request("a", 7, b"x") for _ in range(share + 1)])
        assert results == [DELIVERED] * share + [SHARE_USED]
        assert await queues.deliver([request("a", 8), request("b", 7)]) == [DELIVERED] * 2
        await redis.rpop("msgbus.a", 10)
        service_lists_measured_long_ago(queues)
        assert await queues.deliver([request("a", 7) for _ in range(11)]) == [DELIVERED] * 10 + [SHARE_USED]


async def test_one_twin_has_a_quarter_of_all_that_waits(tmp_path: Path) -> None:
    """By bytes, over all lists. What was taken counts no longer, although nothing was pushed to that list since."""
    async with setup(tmp_path, WaitingLimits(bytes_max=8 * COUNTED)) as (queues, redis, _):
        assert await queues.deliver([request(f"a{n}", 7) for n in range(3)]) == [DELIVERED] * 2 + [SHARE_USED]
        for twin in (8, 9, 10):
            assert await queues.deliver([request(f"b{twin}", twin)] * 2) == [DELIVERED, DeliveryResult.REPEATED]
            assert await queues.deliver([request(f"b{twin}", twin)]) == [DELIVERED]
        assert await queues.deliver([request("c", 11)]) == [NO_ROOM]
        await redis.rpop("msgbus.a0")
        service_lists_measured_long_ago(queues)
        assert await queues.deliver([request("c", 11)]) == [DELIVERED]
        assert not await redis.exists("msgbus.a2")


async def test_a_repeat_of_what_waits_is_no_new_request(tmp_path: Path) -> None:
    """A relay delivers again what it does not know to be safe: its sender must not hear that it was refused."""
    async with setup(tmp_path, WaitingLimits(bytes_max=4 * COUNTED)) as (queues, _, _):
        first = request("a", 7, mark="same")
        assert await queues.deliver([first, first, request("a", 7)]) == [DELIVERED, DeliveryResult.REPEATED, SHARE_USED]


async def test_a_single_request_may_be_larger_than_a_share(tmp_path: Path) -> None:
    """So that a low limit does not forbid large messages."""
    async with setup(tmp_path, WaitingLimits(bytes_max=4 * COUNTED)) as (queues, _, _):
        large = request("a", 7, 3 * COUNTED * b"x")
        assert await queues.deliver([large, request("a", 7)]) == [DELIVERED, SHARE_USED]


async def test_limits_can_be_lifted(tmp_path: Path) -> None:
    """As it was before there were any: one twin may fill a list."""
    async with setup(tmp_path, WaitingLimits(0, 100)) as (queues, _, _):
        most = keys.LIST_ENTRIES_MAX
        results = await queues.deliver([request("a", 7, b"x") for _ in range(most + 1)])
        assert results[:most] == [DELIVERED] * most
        assert results[most] is not DELIVERED


async def test_what_waits_from_an_earlier_run_counts(tmp_path: Path) -> None:
    """For nobody, since its senders are not known; but as a part of the whole."""
    limits = WaitingLimits(bytes_max=8 * COUNTED)
    async with setup(tmp_path, limits) as (queues, redis, url):
        for twin in (7, 8, 9, 10):
            await queues.deliver([request("a", twin), request("a", twin)])
        await redis.lpush(keys.LOCAL_REQUESTS, KILO)
        again = await queues_of(url, limits)
        await again.service_lists.find_earlier()
        assert await again.deliver([request("b", 11)]) == [NO_ROOM]
        await redis.rpop("msgbus.a", 2)
        service_lists_measured_long_ago(again)
        assert await again.deliver([request("b", 11)]) == [DELIVERED]
        await again.close()


@pytest.mark.parametrize(("bytes_max", "has_room"), [(40_000_000, False), (0, True)])
async def test_json_is_repeated_only_far_below_the_total(tmp_path: Path, bytes_max: int, has_room: bool) -> None:
    """After a restart the copies count, and would get other requests rejected."""
    async with setup(tmp_path, WaitingLimits(bytes_max, 100)) as (queues, _, _):
        assert await queues.has_spare_room(2_400_000)
        await queues.deliver([request("a", 7, bytes(1_000_000)) for _ in range(6)])
        assert await queues.has_spare_room(2_400_000) is has_room


def service_lists_measured_long_ago(queues: RedisQueues) -> None:
    """Instead of a pause."""
    queues.service_lists._measured_s -= service_lists.MEASURE_EVERY_S


async def test_the_default_total_follows_redis_and_rejects_only_near_its_limit(tmp_path: Path) -> None:
    """Small requests count with their real size, and one sender may use most of it."""
    async with setup(tmp_path, WaitingLimits(follows_redis=True)) as (queues, redis, _):
        await redis.config_set("maxmemory", 20_000_000)
        following = asyncio.create_task(queues.service_lists.follow_redis())
        await until(lambda: queues.service_lists._quotas.redis_bytes_max == 16_000_000)
        following.cancel()
        await redis.config_set("maxmemory", 0)
        assert set(await queues.deliver([request("small", 7, b"x") for _ in range(2000)])) == {DELIVERED}
        large = [request("large", 7, bytes(1_000_000)) for _ in range(16)]
        assert await queues.deliver(large) == [DELIVERED] * 13 + [SHARE_USED] * 3
        assert await queues.deliver([request("large", 8, bytes(1_000_000)) for _ in range(3)]) == [DELIVERED] * 2 + [
            NO_ROOM
        ]


async def test_a_full_redis_keeps_dead_letters_of_other_sites_only_within_the_reserve(tmp_path: Path) -> None:
    """The others are counted. A duplicate of a stored request is not rejected."""
    async with setup(tmp_path) as (queues, redis, _):
        await queues.deliver([stored := request("a", 7)])
        await redis.config_set("maxmemory", 1)
        assert await queues.deliver([stored, request("a", 7)]) == [DeliveryResult.REPEATED, DeliveryResult.REDIS_FULL]
        for _ in range(12):
            await queues.bury([DeadLetter("received", bytes(900_000), "why")])
        kept = await redis.xlen(keys.DEAD)
        await queues.dead_letters.trim()
        assert 0 < kept <= 6
        assert int(await redis.hget(keys.DEAD_TOTALS, "dropped:memory")) == 12 - kept


@pytest.mark.release
async def test_the_list_of_a_working_service_takes_a_burst(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Beyond both limits on entries, but only for what the service will reach in time, and until it stops."""
    now_s = 100.0
    monkeypatch.setattr(service_lists, "time", SimpleNamespace(monotonic=lambda: now_s, thread_time=lambda: 0))
    async with setup(tmp_path) as (queues, redis, _):
        await queues.deliver([request("a", 7, b"x") for _ in range(2500)])
        await redis.rpop("msgbus.a", 350)
        now_s += 1
        results = await queues.deliver([request("a", 7, b"x") for _ in range(8400)])
        assert results == [DELIVERED] * 8350 + [SHARE_USED] * 50
        assert await redis.llen("msgbus.a") == 350 * 30 > keys.LIST_ENTRIES_MAX
        assert await queues.deliver([request("a", 8)]) == [DELIVERED]
        await redis.rpop("msgbus.a", 400)
        now_s += 1
        assert await queues.deliver([request("a", 7, ttl_s=5), request("a", 7)]) == [SHARE_USED, DELIVERED]
        now_s += 2
        assert await queues.deliver([request("a", 7), request("a", 8)]) == [SHARE_USED, DeliveryResult.FULL]


@pytest.mark.ci_rows("senders1")
@pytest.mark.parametrize("senders", [[7], [1, 2, 3, 4, 5]])
async def test_a_service_that_the_burst_itself_slows_down_takes_it(tmp_path, monkeypatch, senders) -> None:
    """This service gets processor time only while deliveries pause. A flood causes no further pause."""
    now_s, pauses = 100.0, []

    async def pause(seconds):
        nonlocal now_s
        now_s += seconds
        pauses.append(await redis.rpop("msgbus.a", int(400 * seconds)))

    def burst(count):
        return queues.deliver([request("a", senders[number % len(senders)], b"x") for number in range(count)])

    monkeypatch.setattr(service_lists, "time", SimpleNamespace(monotonic=lambda: now_s, thread_time=lambda: 0))
    monkeypatch.setattr(service_lists, "asyncio", SimpleNamespace(sleep=pause, Event=asyncio.Event))
    async with setup(tmp_path) as (queues, redis, _):
        await burst(2000)
        await redis.rpop("msgbus.a", 2)
        now_s += 1
        await burst(1)
        assert set(await burst(9000)) == {DELIVERED}
        pauses.clear()
        assert SHARE_USED in await burst(2000)
        assert not pauses


@pytest.mark.release
async def test_a_moderate_burst_may_wait_for_its_whole_lifetime(tmp_path, monkeypatch) -> None:
    """A quarter of the list stays free for other senders."""
    now_s = 100.0
    monkeypatch.setattr(service_lists, "time", SimpleNamespace(monotonic=lambda: now_s, thread_time=lambda: 0))
    async with setup(tmp_path) as (queues, redis, _):
        await queues.deliver([request("a", 7, b"x", ttl_s=300) for _ in range(2500)])
        await redis.rpop("msgbus.a", 30)
        now_s += 1
        results = await queues.deliver([request("a", 7, b"x", ttl_s=300) for _ in range(5031)])
        assert results == [DELIVERED] * 5030 + [SHARE_USED]
        assert await queues.deliver([request("a", 8)]) == [DELIVERED]
