"""Handlers that outlast their deadline, their timeout or their program's main thread."""

import asyncio
import math
import sys
import threading
import time
from asyncio.subprocess import PIPE
from contextlib import suppress

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.leasing.worker_reports import LATE_HANDLERS
from rmb_peer.sdk import Request, Service
from tests.sdk.test_service import ask, serving
from tests.support.processes import background, environment
from tests.support.requests import LIFE_S, NOW_S, answered, entry, value
from tests.support.waiting import PATIENCE_S, until

HANGING = """
import asyncio, contextlib, sys, threading
from rmb_peer.sdk import Service

url, kind, case = sys.argv[1:]
sys.modules[Service.__module__].STOP_GRACE_S_DEFAULT = 0.2
service = Service(url)
begun, never = threading.Event(), threading.Event()

def plain(request):
    assert threading.Thread().daemon == (case == "failed")
    if case == "timeout":
        service.stop()
    begun.set()
    never.wait()

async def in_a_pool(request):
    await asyncio.to_thread(plain, request)

async def stubborn(request):
    begun.set()
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(60)

service.add("x", globals()[kind], timeout_s=1 if case == "timeout" else None)
if case == "timeout":
    service.run()
    sys.exit(3)
threading.Thread(target=service.run, daemon=case == "failed").start()
begun.wait()
raise OSError("the printer is gone")
"""


async def exit_code(*arguments):
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", HANGING, *arguments, stderr=PIPE, env=environment()
    )
    async with background(process), asyncio.timeout(PATIENCE_S):
        assert b"abandon" in (await process.communicate())[1]
    return process.returncode


@pytest.mark.ci_rows("arguments3")
@pytest.mark.slow
@pytest.mark.real_start
@pytest.mark.parametrize(
    "arguments", [("plain", "failed"), ("in_a_pool", "failed"), ("stubborn", "failed"), ("plain", "no daemon")]
)
async def test_a_failed_program_ends_and_leaves_the_request_for_its_next_run(redis_url, redis, arguments):
    await redis.lpush("msgbus.x", entry())
    assert await exit_code(redis_url, *arguments) == 1
    (lease,) = await redis.keys("rmb:lease:*")
    assert not await redis.exists(keys.LOCAL_REPLIES, b"rmb:alive:" + lease.split(b":")[2])


@pytest.mark.ci_rows("in_a_pool")
@pytest.mark.slow
@pytest.mark.real_start
@pytest.mark.parametrize("kind", ["plain", "in_a_pool"])
async def test_an_abandoned_thread_does_not_block_the_exit(redis_url, redis, kind):
    await redis.lpush("msgbus.x", entry())
    assert await exit_code(redis_url, kind, "timeout") == 3
    assert (await answered(redis))["err"]["code"] == 504


CANCELLED = """
import asyncio, sys, threading
from rmb_peer.sdk import Service

url, kind, case = sys.argv[1:]
sys.modules[Service.__module__].STOP_GRACE_S_DEFAULT = 0
service = Service(url, **{"stop_grace_s": 0} if case == "grace" else {})

def cancel_and_stop():  # in one step: the request is still in the lease list, where the worker would find it again
    service._slots[0].lost()
    service.stop()

def plain(request):
    service._loop.call_soon_threadsafe(cancel_and_stop)
    open(0, "rb", buffering=0, closefd=False).read()
    print("finished")

async def in_a_pool(request):
    await asyncio.to_thread(plain, request)

service.add("x", globals()[kind], timeout_s=600 if case == "long timeout" else None)
service.run()
assert case != "failed"
"""


@pytest.mark.ci_rows("in_a_pool-long timeout-True")
@pytest.mark.slow
@pytest.mark.real_start
@pytest.mark.parametrize(
    ("kind", "case", "waits"),
    [
        ("plain", "default", True),
        ("in_a_pool", "long timeout", True),
        ("plain", "grace", False),
        ("plain", "failed", False),
    ],
)
async def test_the_exit_waits_for_the_thread_of_a_cancelled_request(redis_url, redis, kind, case, waits):
    await redis.lpush("msgbus.x", entry())
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", CANCELLED, redis_url, kind, case, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=environment()
    )
    async with background(process), asyncio.timeout(PATIENCE_S):
        await (process.stderr.readuntil(b"the stop waits for the thread") if waits else process.stderr.read())
        process.stdin.close()
        assert (await process.communicate())[0] == b"finished\n" * waits


async def test_run_waits_for_other_work_of_the_default_executor(redis_url, redis):
    service = Service(redis_url, stop_grace_s=0)
    never, finished = threading.Event(), threading.Event()

    def save():
        while not any(one.name.endswith("(_do_shutdown)") for one in threading.enumerate()):
            time.sleep(0.01)
        never.wait(0.2)
        finished.set()

    @service.command("x")
    async def work(request):
        asyncio.get_running_loop().run_in_executor(None, save)
        service.stop()

    await redis.lpush("msgbus.x", entry())
    await asyncio.to_thread(service.run)
    assert finished.is_set()


async def test_no_worker_is_said_to_wait_for_an_abandoned_thread(redis_url, redis, caplog):
    service = Service(redis_url, stop_grace_s=0)
    released = threading.Event()

    @service.command("x")
    def work(request):
        object.__setattr__(request, "_deadline_s", time.time())
        service.stop()
        released.wait(PATIENCE_S)

    await redis.lpush("msgbus.x", entry())
    await service.serve()
    released.set()
    assert "abandoned a handler" in caplog.text
    assert "its worker waits" not in caplog.text


async def test_a_thread_that_outlasts_its_timeout_is_reported(redis_url, redis, monkeypatch):
    monkeypatch.setattr(keys, "LATE_S", 0)
    monkeypatch.setattr(keys, "LATE_KEPT_S", 0.2)
    released = threading.Event()
    service = Service(redis_url)
    service.add("x", lambda _: released.wait(PATIENCE_S), timeout_s=0.5)
    service.add("idle", print)
    async with serving(service):
        assert (await ask(redis))["err"]["code"] == 504
        await until(lambda: LATE_HANDLERS.recent(redis.execute_command), equals=["x"])
        released.set()


@pytest.mark.parametrize("stops", [False, True])
async def test_a_deadline_cancels_nothing_until_a_stops_grace_has_passed(redis_url, redis, stops):
    service = Service(redis_url, stop_grace_s=0)

    @service.command("x")
    async def work(request):
        assert not request.should_stop
        assert request.deadline_s == request.ends_at_s + 1
        object.__setattr__(request, "_deadline_s", time.time())
        await until(lambda: service._slots[0].watch._signal_at_s < time.monotonic())
        if stops:
            service.stop()
            await asyncio.Event().wait()
        return [request.should_stop, request.cancelled]

    async with serving(service):
        answer = await ask(redis)
    assert answer["err"]["code"] == 504 if stops else value(answer) == [True, False]


@pytest.mark.parametrize("cause", ["loss", "timeout", "retried timeout"])
async def test_a_handler_that_swallows_its_cancellation_sees_it_in_the_request(redis_url, redis, cause, monkeypatch):
    monkeypatch.setattr("rmb_peer.sdk.late_handlers.CLEANUP_S", 0)
    service = Service(redis_url)
    seen = []

    @service.command("x", timeout_s=None if cause == "loss" else 0.01, retry_timeouts=cause == "retried timeout")
    async def work(request):
        if cause == "loss":
            service._slots[0].lost()
        while not request.cancelled:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)
        seen.append(True)

    async with serving(service):
        await redis.lpush("msgbus.x", entry())
        await until(lambda: seen)


async def test_a_stop_finishes_a_one_way_message_that_outlasts_its_keep(redis_url, redis):
    service = Service(redis_url, stop_grace_s=0)

    @service.command("x")
    async def work(request):
        object.__setattr__(request, "_deadline_s", time.time())
        service.stop()
        watch = service._slots[0].watch
        await until(lambda: watch.stopped_at_s < time.monotonic())
        watch.check()
        assert not request.should_stop
        assert watch.grace_ends_s == math.inf

    await redis.lpush("msgbus.x", entry(one_way=True))
    await service.serve()
    assert not (await answered(redis)).get("err")


def test_a_stream_and_a_request_that_a_test_has_made_late_do_not_stop():
    assert not Request("7", "x", b"", None, None, "u", 1).should_stop
    stream = Request("7", "x", b"", None, None, "u", 1, stream=True)
    object.__setattr__(stream, "_began_s", 0)
    assert not stream.should_stop


@pytest.mark.parametrize(("gateway_ahead_s", "shift_s"), [(None, 0), (1, 0), (-20, 20), (1000, -1000)])
async def test_the_deadline_is_by_this_machines_clock(redis_url, redis, gateway_ahead_s, shift_s):
    if gateway_ahead_s is not None:
        await redis.set(keys.EXPIRY_CLOCK, gateway_ahead_s)
    service = Service(redis_url)
    service.add("x", lambda request: request.deadline_s - request.ends_at_s - 1)
    async with serving(service):
        answer = await ask(redis, now=int(time.time()) + 2000)
    assert value(answer) == pytest.approx(shift_s, abs=5 if shift_s else 0)


async def test_the_deadline_counts_from_the_arrival_if_the_senders_clock_is_ahead(redis_url, redis):
    service = Service(redis_url)
    service.add("x", lambda request: request.ends_at_s)
    async with serving(service):
        assert value(await ask(redis, now=NOW_S + 100, received=NOW_S)) == NOW_S + LIFE_S
