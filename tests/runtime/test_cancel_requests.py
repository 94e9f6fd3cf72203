"""Only a task that somebody cancels ends with `CancelledError`.

Before Python 3.13, a failed `asyncio.TaskGroup` can leave a cancellation request on its parent task. In such a task,
Python 3.11.2 turns every expired `asyncio.timeout` into `CancelledError`.
"""

import asyncio
from contextlib import suppress

import pytest

from rmb_peer.bridges.app import BridgeProcess
from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.gateway import app
from rmb_peer.runtime.concurrency.tasks import Stopped, TaskGroup, in_own_task, is_set_within, unless_stopped
from tests.gateway.test_message_path import gateway_with_own_registry
from tests.support.gateways import new_identity
from tests.support.ports import CLOSED
from tests.support.relay import Directory, relay
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until


async def fail():
    raise ValueError("a task failed")


async def after_a_failed_group(run):
    """Run a program in a task that has handled a failure of its own before."""
    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fail())
    await run()


@pytest.mark.slow
async def test_a_gateway_stops_although_its_drain_times_out(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(app, "DRAIN_S_MAX", 0)
    async with valkey(tmp_path / "store", port=0) as (store, redis):
        gateway = gateway_with_own_registry(tmp_path, store.url)
        running = asyncio.create_task(after_a_failed_group(gateway.run))
        await until(lambda: running.done() or redis.exists("rmb:status:live"))
        gateway.stop()
        await asyncio.wait({running}, timeout=PATIENCE_S)
        assert not running.cancelled()
        running.result()
    assert "drain timed out" in caplog.text


async def test_a_standby_bridge_keeps_polling(tmp_path):
    closed = f"127.0.0.1:{CLOSED}"
    settings = BridgeSettings(standby=True, redis=f"redis://{closed}", relays=(f"ws://{closed}",), data=tmp_path)
    bridge = BridgeProcess(settings, new_identity(), names=None)
    running = asyncio.create_task(after_a_failed_group(bridge.run))
    await until(lambda: running.done() or "cannot check the lease" in bridge.status()["lease_error"])
    bridge.stop()
    await asyncio.wait({running}, timeout=PATIENCE_S)
    assert not running.cancelled()
    running.result()


@pytest.mark.slow
async def test_a_relay_completes_its_shutdown_steps_after_a_task_has_failed(tmp_path, monkeypatch):
    has_failed, completed = asyncio.Event(), []

    async def watch(*_):
        await has_failed.wait()
        await fail()

    async def step_with_a_timeout(_):
        completed.append(await is_set_within(asyncio.Event(), 0))

    async def serve():
        async with relay(tmp_path, Directory()) as bed:
            bed.app._sleep = step_with_a_timeout
            has_failed.set()
            await asyncio.Future()

    monkeypatch.setattr("relay.app.StoreChecks.watch_primary", watch)
    with pytest.raises(ExceptionGroup) as failure:
        await asyncio.create_task(serve())
    assert failure.group_contains(ValueError, match="a task failed")
    assert completed == [False]


@pytest.mark.parametrize("block_waits", [False, True])
async def test_a_failed_group_leaves_no_cancellation_request(block_waits):
    with suppress(ExceptionGroup):
        async with TaskGroup() as tasks:
            tasks.create_task(fail())
            if block_waits:
                await asyncio.Future()
    assert asyncio.current_task().cancelling() == 0
    assert not await is_set_within(asyncio.Event(), 0)


async def test_work_in_its_own_task_is_cancelled_with_its_caller():
    began, ended = asyncio.Event(), []

    async def work():
        try:
            began.set()
            await asyncio.Future()
        finally:
            await asyncio.sleep(0)
            ended.append(True)

    caller = asyncio.create_task(in_own_task(work()))
    await began.wait()
    caller.cancel()
    await asyncio.wait({caller})
    assert (caller.cancelled(), ended) == (True, [True])


async def test_a_stopped_step_ends_although_it_swallows_a_cancellation():
    stop = asyncio.Event()

    async def step():
        stop.set()
        with suppress(asyncio.CancelledError):
            await asyncio.Future()
        await asyncio.Future()

    stopping = asyncio.create_task(unless_stopped(step(), stop))
    assert (await asyncio.wait({stopping}, timeout=PATIENCE_S))[0]
    assert isinstance(stopping.exception(), Stopped)
