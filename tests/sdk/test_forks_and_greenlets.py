"""Clients that are forked or dropped, and services among greenlets."""

import asyncio
import sys
from importlib.util import find_spec

import pytest

from tests.sdk.test_hosts import PATCHES, echo
from tests.support.gateway_script import scripted_gateway
from tests.support.processes import environment
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow

CLIENT = """
import asyncio, ctypes, gc, os, sys, time
from rmb_peer.sdk import SyncClient
client = SyncClient(sys.argv[1])
assert client.call(7, "x", 1).json() == 1
"""

FORK_IN_C = """
import pathlib, threading
(thread,) = (one for one in threading.enumerate() if one.name == "rmb-client")
task = pathlib.Path(f"/proc/self/task/{thread.native_id}")
# The child's interpreter deadlocks if this thread is waiting for the GIL at such a fork.
while task.exists() and (") S " not in (task / "stat").read_text() or "futex" in (task / "wchan").read_text()):
    os.sched_yield()
if (child := ctypes.PyDLL(None).fork()) == 0:  # as in uWSGI, which runs no handlers of os.register_at_fork
    os._exit(client.call(7, "x", 42, timeout_s=20).json())
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 42
assert client.call(7, "x", 2).json() == 2
"""

FORK_DURING_A_CALL = """
import gevent
from gevent.monkey import get_original
waiting = spawn(client.call, 7, "x", 3, timeout_s=600)
gevent.sleep(0)
gevent.sleep(0)
ours, theirs = os.pipe()
if os.fork() == 0:
    gevent.wait(timeout=2)  # the copies of the parent's greenlets run, while those of the parent cannot
    os._exit(os.write(theirs, b"1"))
get_original("os", "read")(ours, 1)
assert waiting.get().json() == 3
"""

DROPPED = """
before = len(os.listdir("/dev/fd"))
for number in range(10):
    SyncClient(sys.argv[1]).call(7, "x", number)
while len(os.listdir("/dev/fd")) > before:
    gc.collect()
    time.sleep(0.05)
"""

SERVICE = """
import asyncio, os, signal, sys
from rmb_peer.sdk import Service
service, seen = Service(sys.argv[1]), []
service.add("x", lambda _: 1)

def beside():
    seen.append(asyncio._get_running_loop())  # with a loop, Django would reject every query
    os.kill(os.getpid(), signal.SIGTERM)

service.run(lambda: spawn(beside))
assert seen == [None]
"""


async def run(host, program, redis_url, redis):
    if host and find_spec(host) is None:
        pytest.skip(f"{host} is not installed")
    async with scripted_gateway(redis, echo):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-W", "ignore", "-c", PATCHES.get(host, "") + program, redis_url),
            env=environment(),
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            _, err = await asyncio.wait_for(process.communicate(), PATIENCE_S)
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
    assert (process.returncode, b"Traceback" in err) == (0, False), err.decode()


@pytest.mark.release
async def test_a_client_works_after_a_fork_in_c(redis_url, redis):
    await run("", CLIENT + FORK_IN_C, redis_url, redis)


@pytest.mark.release
async def test_a_child_does_not_take_the_wakeup_of_its_parent(redis_url, redis):
    await run("gevent", CLIENT + FORK_DURING_A_CALL, redis_url, redis)


@pytest.mark.release
@pytest.mark.parametrize("host", ["", "gevent"])
async def test_a_dropped_client_frees_its_descriptors(host, redis_url, redis):
    await run(host, CLIENT + DROPPED, redis_url, redis)


@pytest.mark.ci_rows("gevent")
@pytest.mark.parametrize("host", ["gevent", "eventlet"])
async def test_a_service_hides_its_loop_from_greenlets_and_stops_gracefully(host, redis_url, redis):
    await run(host, SERVICE, redis_url, redis)
