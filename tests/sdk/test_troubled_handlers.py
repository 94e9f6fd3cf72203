"""Services whose handlers fork, hang or outlast their lease, or whose clock is wrong."""

import asyncio
import json
import signal
import sys
import threading
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import urlsplit

import orjson
import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.keys import OWED_PREFIX
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.runtime.processes.program import kill_group
from rmb_peer.sdk import Request, Service, leasing
from rmb_peer.sdk.handling import Command
from tests.sdk.test_crashes import hearts_end
from tests.sdk.test_service import ask, serving
from tests.support.processes import background, environment
from tests.support.requests import LIFE_S, answered, entry, value
from tests.support.waiting import NEVER_S, PATIENCE_S, until

FORKING = """
import logging, multiprocessing, sys, time
from rmb_peer.sdk import Service

def end_a_child(request):
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(10,))
    child.start()
    child.terminate()
    child.join()
    return child.exitcode

logging.basicConfig(level=logging.INFO)
service = Service(sys.argv[1])
service.add("x", end_a_child)
service.run()
service.run()
"""


@pytest.mark.release
async def test_a_signal_for_a_child_ends_only_the_child(redis_url: str, redis: Any) -> None:
    """The standard log format shows which signal stops the service, and that it does not start again."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", FORKING, redis_url, stderr=PIPE, env=environment()
    )
    async with background(process):
        for _ in range(3):
            assert value(await ask(redis)) == -signal.SIGTERM
        process.terminate()
        _, log = await asyncio.wait_for(process.communicate(), PATIENCE_S)
    assert log.count(b"stopping signal=SIGTERM") == log.count(b"create a new Service") == 1


POOLED = """
import asyncio, multiprocessing, os, signal, sys
from concurrent.futures import ProcessPoolExecutor
from rmb_peer.sdk import Service

def press_ctrl_c():
    os.killpg(0, signal.SIGINT)
    return 7

def interrupt():
    raise KeyboardInterrupt  # as Ctrl-C does in a child that was spawned

def in_a_child(work):
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        return pool.submit(work).result()

async def in_a_task(request):
    await asyncio.create_task(asyncio.to_thread(in_a_child, interrupt))

service = Service(sys.argv[1])
service.add("thread", lambda _: in_a_child(interrupt))
service.add("task", in_a_task)
service.add("x", lambda _: in_a_child(press_ctrl_c))
service.run()
"""


@pytest.mark.ci_rows("None")
@pytest.mark.slow
@pytest.mark.parametrize("interrupted", [None, "thread", "task"])
async def test_ctrl_c_lets_a_process_pool_finish(redis_url: str, redis: Any, interrupted: str | None) -> None:
    """A child that is interrupted all the same fails only its own request."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", POOLED, redis_url, env=environment(), start_new_session=True
    )
    async with background(process):
        if interrupted:
            await redis.lpush(f"msgbus.{interrupted}", entry(cmd=interrupted))
            assert (await answered(redis, PATIENCE_S))["err"]["code"] == 500
        await redis.lpush("msgbus.x", entry())
        assert await asyncio.wait_for(process.wait(), PATIENCE_S) == 0
    assert value(await answered(redis)) == 7


async def test_ctrl_c_passes_through_a_handler_unless_the_service_handles_signals() -> None:
    async def work(request: Request) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        await Command("x", work).answer(Request("7", "x", b"", None, None, "u-1", 0))


@pytest.mark.parametrize("in_parts", [False, True])
async def test_a_hung_thread_takes_no_requests(
    redis_url: str, redis: Any, caplog: pytest.LogCaptureFixture, in_parts: bool
) -> None:
    """They wait for another worker, or for the thread."""
    released = threading.Event()

    def parts(request: Request) -> Iterator[bool]:
        yield released.wait(PATIENCE_S)

    async def has_gone_on() -> bool:
        return "still running" in caplog.text or not await redis.llen("msgbus.x")

    service = Service(redis_url)
    service.add("x", parts if in_parts else lambda _: released.wait(PATIENCE_S), timeout_s=0.5)
    credit = {"list": "credit", "parts": 10, "bytes": 1000}
    await redis.lpush("msgbus.x", entry(stream=in_parts, credit=credit), entry(ref="next"))
    async with serving(service):
        assert (await answered(redis))["err"]["code"] == 504
        await until(has_gone_on)
        waiting = await redis.llen("msgbus.x")
        released.set()
        assert waiting == 1
        assert (await answered(redis))["ref"] == "next"


@pytest.mark.parametrize("notices", [False, True])
@pytest.mark.parametrize("place", ["queue", "pause", "other worker"])
async def test_a_late_result_counts(
    redis_url: str, redis: Any, monkeypatch: pytest.MonkeyPatch, place: str, notices: bool
) -> None:
    """Wherever the requeued request is, and whether or not a heartbeat comes before the result."""
    monkeypatch.setattr(leasing, "WATCH_S", NEVER_S)
    hearts: asyncio.Queue[leasing.LeaseHeartbeat] = asyncio.Queue()
    monkeypatch.setattr(leasing.LeaseHeartbeat, "run", lambda heart: hearts.put(heart))
    service = Service(redis_url, lease_s=600)
    runs: asyncio.Queue[Request] = asyncio.Queue()
    released = asyncio.Event()
    other = keys.lease_list("other", "0", "x")

    @service.command("x")
    async def work(request: Request) -> int:
        runs.put_nowait(request)
        await released.wait()
        return 7

    await redis.lpush("msgbus.x", entry())
    async with serving(service), asyncio.timeout(PATIENCE_S):
        await runs.get()
        await hearts_end(redis)
        await Janitor(redis).sweep()
        if place == "pause":
            await redis.zadd(keys.LATER, {b"1:1:x" + await redis.rpop("msgbus.x"): time.time() + 60})
        elif place == "other worker":
            await redis.set(keys.ALIVE_PREFIX + "other", 1)
            await redis.sadd(keys.LEASES, other)
            await redis.rpoplpush("msgbus.x", other)
        if notices:
            await (await hearts.get()).beat()
        waiting = await redis.exists("msgbus.x", keys.LATER)
        released.set()
        assert not (notices and waiting)
        assert value(await answered(redis)) == 7
    assert runs.empty()
    assert not await redis.exists("msgbus.x", keys.LATER, other, keys.LOCAL_REPLIES)


async def test_the_gateway_decides_what_has_expired(redis_url: str, redis: Any) -> None:
    """Its clock counts, and a one-way message that is owed no report is a retried dead letter."""
    service = Service(redis_url, unix_time=lambda: time.time() + 2 * LIFE_S)
    service.add("x", lambda _: 7)

    async def send(**fields: Any) -> dict[str, Any]:
        await redis.lpush("msgbus.x", orjson.dumps(json.loads(entry(sealed=True, **fields))))
        return await answered(redis)

    await redis.mset({keys.WORKER_SCRIPT: "", keys.EXPIRY_CLOCK: 0})
    async with serving(service):
        answer = await send()
        assert (value(answer), answer["now"]) == (7, 0)
        await redis.set(keys.EXPIRY_CLOCK, LIFE_S)
        assert (await send())["err"]["code"] == 102
        assert (await send(one_way=True))["err"] is None
        await redis.hset(OWED_PREFIX + "7:web u-1", "key", "")
        assert (await send())["err"]["code"] == 102
        await redis.set(keys.OVERDUE, "junk")  # so the message cannot be left to the gateway
        assert (await send(one_way=True))["err"]["code"] == 102


@pytest.mark.parametrize("clock", [{keys.EXPIRY_CLOCK: LIFE_S}, {}], ids=["default", "keep-overdue"])
async def test_an_expired_one_way_message_is_left_to_the_gateway(redis_url: str, redis: Any, clock: Any) -> None:
    """An error from the service would say that its handler may have run. The gateway reports it as not run."""
    service = Service(redis_url, unix_time=lambda: time.time() + 2 * LIFE_S)
    service.add("x", lambda _: 7)
    message = orjson.dumps(json.loads(entry(sealed=True, one_way=True)))
    await redis.mset({keys.WORKER_SCRIPT: "", **clock})
    await redis.hset(OWED_PREFIX + "7:web u-1", "key", "")
    async with serving(service):
        await redis.lpush("msgbus.x", message)
        ended = await redis.blpop([keys.OVERDUE, keys.LOCAL_REPLIES], PATIENCE_S)
    assert tuple(ended) == (keys.OVERDUE.encode(), message)
    assert not await redis.exists("msgbus.x", keys.LOCAL_REPLIES)


async def test_a_wrapped_async_handler_may_return_what_json_accepts(redis_url: str, redis: Any) -> None:
    """Such as integer keys and named tuples."""

    async def handle(request: Request) -> object:
        return {2026: urlsplit("a://b")}

    service = Service(redis_url)
    service.add("x", lambda request: handle(request))
    async with serving(service):
        assert value(await ask(redis)) == {"2026": ["a", "b", "", "", ""]}


STOPPED = """
import logging, multiprocessing, os, signal, sys, time
from rmb_peer.sdk import Service, service

url, case = sys.argv[1:]
service.SLOW_STOP_S = 0

def signal_and_work(send, target):
    send(target, signal.SIGTERM)
    time.sleep(1)
    return 7

def handle(request):
    if case == "late":
        signal_and_work(os.kill, os.getpid())
        return print("finished", file=sys.stderr)
    return pool.apply(signal_and_work, (os.kill, os.getpid()) if case == "main" else (os.killpg, 0))

logging.basicConfig()
pool = multiprocessing.get_context("fork").Pool(1)
served = Service(url)
served.add("x", handle, timeout_s=0.5 if case == "late" else None)
served.run()
"""


@asynccontextmanager
async def stopped_in_a_job(redis_url: str, redis: Any, case: str) -> AsyncIterator[Process]:
    await redis.lpush("msgbus.x", entry())
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", STOPPED, redis_url, case, stderr=PIPE, env=environment(), start_new_session=True
    )
    async with background(process), asyncio.timeout(PATIENCE_S):
        try:
            yield process
        finally:
            kill_group(process.pid)  # a pool's workers would hold the pipe


@pytest.mark.ci_rows("late")
@pytest.mark.slow
@pytest.mark.real_start
@pytest.mark.parametrize("case", ["main", "late"])
async def test_a_stop_gives_up_no_job_of_a_pool_and_no_timed_out_handler(redis_url: str, redis: Any, case: str) -> None:
    async with stopped_in_a_job(redis_url, redis, case) as process:
        _, log = await process.communicate()
    answer = await answered(redis)
    assert (answer["err"]["code"], b"finished" in log) == (504, True) if case == "late" else value(answer) == 7
    assert process.returncode == 0


@pytest.mark.release
@pytest.mark.real_start
async def test_a_stop_says_how_to_end_the_wait_for_a_killed_pool(redis_url: str, redis: Any) -> None:
    async with stopped_in_a_job(redis_url, redis, "group") as process:
        await process.stderr.readuntil(b"a second signal gives them up. Signal only the main process")
        process.send_signal(signal.SIGINT)
        await process.stderr.readuntil(b"request given up uid=u-1")
        assert (await answered(redis))["err"]["code"] == 503
