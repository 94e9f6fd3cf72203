"""Leases while Redis or the gateway restarts."""

import asyncio
from contextlib import AsyncExitStack, suppress
from types import SimpleNamespace

import pytest
from redis.exceptions import ResponseError

from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.site_store import open_store
from rmb_peer.queues import keys
from rmb_peer.queues.leasing import janitor, lease_upkeep
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.queues.leasing.lease_upkeep import GatewayJanitor
from rmb_peer.queues.leasing.stranded import StrandedRequests
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store.library import open_redis
from tests.support.requests import entry
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

LEASE, ALIVE = "rmb:lease:w:1:x", "rmb:alive:w"


async def start(stack, path):
    store = await stack.enter_async_context(
        open_store(GatewayConfig(redis="embedded:0", data=path), asyncio.Event(), None)
    )
    return store.open()


async def hold(redis):
    await redis.sadd(keys.LEASES, LEASE)
    await redis.lpush(LEASE, entry())


async def test_a_stop_waits_for_the_running_request_but_not_for_the_next(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(lease_upkeep, "FINISH_S_MAX", 3600)
    caplog.set_level("INFO")
    async with AsyncExitStack() as stack, await start(stack, tmp_path) as redis:
        await hold(redis)
        await redis.set(ALIVE, 1)
        stopping = asyncio.create_task(stack.aclose())
        await until(lambda: stopping.done() or "waiting for workers" in caplog.text)
        await redis.lset(LEASE, 0, entry(ref="next"))
        await asyncio.wait_for(stopping, PATIENCE_S)


@pytest.mark.parametrize(("uid", "waits"), [("u1", False), ("other", True)])
async def test_a_stop_does_not_wait_for_an_open_stream(tmp_path, monkeypatch, caplog, uid, waits):
    monkeypatch.setattr(lease_upkeep, "FINISH_S_MAX", 0)
    async with valkey(tmp_path, port=0) as (_, redis):
        await redis.sadd(keys.LEASES, LEASE)
        await redis.lpush(LEASE, b'{"ver":1,"ref":"u1","src":"7","cmd":"x","exp":60,"stream":true}')
        await redis.set(ALIVE, 1)
        await redis.hset(keys.STREAMS_SENT, mapping={"id": f'["7","{uid}",[]]', "damaged": "x"})
        await lease_upkeep.let_workers_finish(redis)
    assert ("workers have not finished" in caplog.text) is waits


async def test_the_pause_ends_with_its_redis(tmp_path):
    """An earlier release would not end it after a rollback."""
    async with valkey(tmp_path, port=0) as (_, redis):
        await lease_upkeep.let_workers_finish(redis)
        assert await redis.exists(keys.STOPPING)
    async with valkey(tmp_path, port=0) as (_, redis):
        assert not await redis.exists(keys.STOPPING)


async def test_the_wait_is_bounded(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(lease_upkeep, "FINISH_S_MAX", 0)
    async with AsyncExitStack() as stack, await start(stack, tmp_path) as redis:
        await hold(redis)
        await redis.set(ALIVE, 1)
    assert "workers have not finished" in caplog.text


async def test_a_silent_worker_does_not_delay_the_stop_and_gets_time_after_the_start(tmp_path, caplog):
    caplog.set_level("INFO")
    async with AsyncExitStack() as stack, await start(stack, tmp_path) as redis:
        await hold(redis)
    async with AsyncExitStack() as stack, await start(stack, tmp_path) as redis:
        assert await Janitor(redis).sweep() == 0
        assert await redis.ttl(ALIVE) > 0
        await redis.delete(ALIVE)
        assert await Janitor(redis).sweep() == 1
    assert "waiting for workers" not in caplog.text


async def test_time_without_redis_is_not_silence(tmp_path, monkeypatch, caplog):
    now_s = 0
    monkeypatch.setattr(janitor, "monotonic", lambda: now_s)
    async with valkey(tmp_path, port=0) as (server, redis):
        await hold(redis)
    async with open_redis(server.url) as client:
        running = asyncio.create_task(GatewayJanitor(client, StrandedRequests(), period_s=0.05).run())
        await until(lambda: "cannot check leases" in caplog.text)
        now_s = 35
        async with valkey(tmp_path, port=server.port) as (_, redis):
            await until(lambda: redis.exists(ALIVE, "msgbus.x"))
            assert await redis.exists(LEASE)
            await redis.delete(ALIVE)
            await until(lambda: redis.exists("msgbus.x"))
            await end_tasks((running,))


async def passes(one, redis, monkeypatch, pauses_s):
    """Run a janitor with simulated pauses beside a dead worker. Return which of its keys exist after each pause."""
    now_s, left, seen = 0, list(pauses_s), []

    async def sleep(_):
        nonlocal now_s
        if now_s:
            seen.append({key for key in (LEASE, ALIVE) if await redis.exists(key)})
        else:
            await hold(redis)
        if not left:
            raise EOFError
        now_s += left[0]
        await redis.expire(ALIVE, await redis.ttl(ALIVE) - left.pop(0))

    monkeypatch.setattr(janitor, "monotonic", lambda: now_s)
    monkeypatch.setattr(janitor, "asyncio", SimpleNamespace(sleep=sleep, timeout=asyncio.timeout))
    with suppress(EOFError):
        await one.run()
    return seen


async def test_a_late_janitor_of_a_service_waits_and_extends_nothing(tmp_path, monkeypatch):
    async with valkey(tmp_path, port=0) as (_, redis):
        assert await passes(Janitor(redis), redis, monkeypatch, [35, 5, 5, 5, 5]) == [{LEASE}] * 4 + [set()]


async def test_a_new_worker_lets_the_others_reconnect_before_it_takes_their_requests(tmp_path, monkeypatch):
    """It may have started just as Redis returned, before the gateway has extended the heartbeats."""
    async with valkey(tmp_path, port=0) as (_, redis):
        assert await passes(Janitor(redis, is_worker=True), redis, monkeypatch, [5] * 4) == [{LEASE}] * 3 + [set()]


@pytest.mark.ci_rows("pauses_s0")
@pytest.mark.parametrize("pauses_s", [[10] * 6, [10, 5] * 5, [35] * 4])
async def test_a_gateway_that_is_often_late_still_recovers_requests(tmp_path, monkeypatch, pauses_s):
    async with valkey(tmp_path, port=0) as (_, redis):
        one = GatewayJanitor(redis, StrandedRequests())
        for _ in range(2):  # the second time shows that it extends heartbeats again
            await redis.flushall()
            seen = await passes(one, redis, monkeypatch, [*pauses_s, 5, 5, 5, 5])
            assert (seen[0], seen[len(pauses_s) - 1]) == ({LEASE, ALIVE}, set())


async def test_a_lasting_error_late_in_the_pass_is_no_outage(tmp_path, monkeypatch):
    class Failing(GatewayJanitor):
        async def sweep(self):
            await super().sweep()
            raise ResponseError("NOPERM")

    async with valkey(tmp_path, port=0) as (_, redis):
        assert await passes(Failing(redis, StrandedRequests()), redis, monkeypatch, [5]) == [set()]


@pytest.mark.parametrize("is_gateway", [False, True])
@pytest.mark.parametrize(("lease_s", "jump_s"), [(30, 50), (600, 86400)])
async def test_a_jump_of_the_clock_is_not_silence(tmp_path, monkeypatch, is_gateway, lease_s, jump_s):
    async with valkey(tmp_path, port=0) as (_, redis):
        one = GatewayJanitor(redis, StrandedRequests()) if is_gateway else Janitor(redis)
        await hold(redis)
        await redis.set(ALIVE, 1, ex=lease_s)
        monkeypatch.setattr(janitor, "monotonic", lambda: jump_s)
        assert await one.sweep() == 0
        await redis.delete(ALIVE)
        monkeypatch.setattr(janitor, "monotonic", lambda: 0)  # only the difference between the two clocks matters
        assert await one.sweep() == 0
        if is_gateway:
            assert lease_s / 3 < await redis.ttl(ALIVE) <= lease_s
            await redis.delete(ALIVE)
        monkeypatch.setattr(janitor, "monotonic", lambda: lease_s + 1)
        assert await one.sweep() == 1
