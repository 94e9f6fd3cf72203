"""The blocking entry points of the SDK under gevent and eventlet, in an event loop, and with a Redis that hangs."""

import asyncio
import base64
import sys
import threading
from importlib.util import find_spec

import pytest

from rmb_peer.sdk import Call, NoAnswer, Service, StoreUnavailable, SyncClient
from tests.support.gateway_script import response, scripted_gateway
from tests.support.ports import CLOSED
from tests.support.processes import environment
from tests.support.waiting import until

PATCHES = {
    "gevent": "import gevent.monkey; gevent.monkey.patch_all(); from gevent import spawn",
    "gevent, real threads": "import gevent.monkey; gevent.monkey.patch_all(thread=False); from gevent import spawn",
    "gevent, late": "import rmb_peer.sdk.sync, gevent.monkey; gevent.monkey.patch_all(); from gevent import spawn",
    "eventlet": "import eventlet; eventlet.monkey_patch(); from eventlet import spawn",
}

PROGRAM = """
import asyncio, os, sys
from greenlet import getcurrent
from rmb_peer.sdk import Call, NoAnswer, SyncClient

def result(green):
    return green.get() if hasattr(green, "get") else green.wait()

def own(number):
    with SyncClient(sys.argv[1]) as client:
        return client.call(7, "x", number).json()

def unanswered(timeout_s):
    try:
        shared.call(7, "x", "ignore", timeout_s=timeout_s)
    except (NoAnswer, ValueError) as error:
        return isinstance(error, NoAnswer) or str(error)

shared = SyncClient(sys.argv[1])
waiting = spawn(unanswered, 600)  # it must not block the others
assert [result(one) for one in [spawn(own, number) for number in range(5)]] == [0, 1, 2, 3, 4]
many = [spawn(shared.call, 7, "x", number) for number in range(200)]
assert [result(one).json() for one in many] == list(range(200))
assert asyncio._get_running_loop() is None  # or Django would reject every query
places = []
shared.call_many([Call(7, "x")], progress=lambda *_: places.append(getcurrent()))
assert places == [getcurrent()]
assert unanswered(0.1) is True
shared.close()
assert result(waiting) == "this client is closed"
shared = SyncClient(sys.argv[1])
assert shared.call(7, "x", 1).json() == 1
if (child := os.fork()) == 0:
    os._exit(shared.call(7, "x", 42).json())
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 42
print(shared.call(7, "x", "done").json())
"""


def echo(request):
    payload = base64.b64decode(request["dat"])
    return [] if payload == b'"ignore"' else [response(request)]


@pytest.mark.ci_rows("gevent, late")
@pytest.mark.slow
@pytest.mark.parametrize("host", PATCHES)
async def test_greenlets_use_blocking_clients(host, redis_url, redis):
    if find_spec(library := host.partition(",")[0]) is None:
        pytest.skip(f"{library} is not installed")
    async with scripted_gateway(redis, echo):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-W", "ignore", "-c", PATCHES[host] + PROGRAM),
            redis_url.replace("127.0.0.1", "localhost"),
            env=environment(),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            out, err = await asyncio.wait_for(process.communicate(), 120)
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
    assert (process.returncode, out) == (0, b"done\n"), err.decode()
    assert b"Traceback" not in err, err.decode()


async def test_progress_may_use_its_client(redis_url, redis):
    def use():
        with SyncClient(redis_url) as client:
            nested = []
            client.call_many([Call(7, "x")], progress=lambda *_: nested.append(client.call(7, "x", 5).json()))
            return nested

    async with scripted_gateway(redis, echo):
        assert await asyncio.to_thread(use) == [5]


@pytest.mark.slow
async def test_a_call_ends_although_its_event_loop_is_stuck(redis_url):
    released = threading.Event()

    class Stuck(list):
        def __iter__(self):
            released.wait()
            return super().__iter__()

    with SyncClient(redis_url) as client:
        try:
            with pytest.raises(StoreUnavailable, match="no result after 4 s"):
                client.call_many(Stuck([Call(7, "x")]), timeout_s=1)
        finally:
            released.set()


@pytest.mark.slow
async def test_a_batch_keeps_its_responses_when_redis_hangs(redis_url, redis):
    loop = asyncio.get_running_loop()

    def pause(*_):
        asyncio.run_coroutine_threadsafe(redis.client_pause(600_000, all=False), loop).result()

    def use():
        with SyncClient(f"{redis_url}?client_name=hung") as client:
            outcomes = client.call_many([Call(7, "x", 1), Call(8, "x", "ignore")], timeout_s=3, progress=pause)
            with pytest.raises(StoreUnavailable, match="no result after 4 s"):
                client.cancel("a" * 32, timeout_s=1)
            return outcomes

    async with scripted_gateway(redis, echo):
        try:
            answer, error = await asyncio.to_thread(use)
        finally:
            await redis.client_unpause()
    assert (answer.json(), type(error)) == (1, NoAnswer)

    async def has_disconnected():
        return all(one["name"] != "hung" for one in await redis.client_list())

    await until(has_disconnected)


async def test_run_in_an_event_loop_names_serve():
    service = Service(f"redis://127.0.0.1:{CLOSED}")
    service.add("x", lambda _: 1)
    with pytest.raises(RuntimeError, match=r"await service\.serve\(\)"):
        service.run()
