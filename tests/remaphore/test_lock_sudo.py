"""Steps that `remaphore lock` may not signal, because the real `sudo` runs them as another user."""

import asyncio
import os
import select
import shutil
import signal
import sys
from asyncio.subprocess import PIPE
from contextlib import AsyncExitStack, suppress

import nats as nats_library
import pytest

from tests.support.processes import environment
from tests.support.remaphore import COMMAND, Nodes, Running, nats
from tests.support.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real_start,
    pytest.mark.skipif(
        sys.platform != "linux" or os.geteuid() != 0 or not all(map(shutil.which, ("sudo", "setpriv", "unshare"))),
        reason="needs root, sudo and util-linux",
    ),
]

AS_NOBODY = """
mount -t tmpfs -o mode=755 rules /etc/sudoers.d && hostname localhost &&
echo 'nobody ALL=(daemon) NOPASSWD: ALL' >/etc/sudoers.d/test &&
exec setpriv --reuid=nobody --inh-caps=+dac_read_search --ambient-caps=+dac_read_search "$@"
"""
"""The rule exists only in a private mount namespace. The capability lets that user read the checkout."""
UNPRIVILEGED = ("unshare", "--mount", "--uts", "sh", "-c", AS_NOBODY, "sh")


@pytest.fixture
async def nodes(tmp_path):
    if await (await asyncio.create_subprocess_exec(*UNPRIVILEGED, "sudo", "-nu", "daemon", "true")).wait():
        pytest.skip("cannot use sudo in a mount namespace")
    async with nats(tmp_path) as server:
        yield Nodes(tmp_path, server.url, ["a"])


@pytest.fixture
async def hold(nodes):
    """Run a step that prints a process id. Return the holder, and a function that tells whether that process ended."""

    async def end(holder, handle):
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(handle, signal.SIGKILL)
        os.close(handle)
        await holder.kill()

    async def start(step, *flags):
        process = await asyncio.create_subprocess_exec(
            *(*UNPRIVILEGED, *COMMAND, "lock", "L", "-c", nodes.path("a"), *flags),
            *("--", "sh", "-c", 'sudo -nu daemon sh -c "$0"; echo next step', step),
            env=environment(),
            stdin=PIPE,
            stdout=PIPE,
            stderr=PIPE,
            start_new_session=True,
        )
        holder = Running(process)
        await holder.prints(b"\n")
        handle = os.pidfd_open(int(holder.out))
        stack.push_async_callback(end, holder, handle)
        return holder, lambda: select.select([handle], [], [], 0)[0]

    async with AsyncExitStack() as stack:
        yield start


async def test_a_step_ends_with_a_killed_holder(hold):
    holder, has_ended = await hold("echo $$; exec sleep 300")
    holder.process.kill()
    await until(has_ended)
    assert b"next step" not in (await holder.end()).out


async def test_a_step_that_ignores_signals_ends_with_the_lock(nodes, hold):
    holder, has_ended = await hold("trap '' HUP TERM; echo $$; exec sleep 300", "--lease", "3s")
    async with await nats_library.connect(nodes.server) as client:
        await client.jetstream().purge_stream("KV_remaphore-remaphore-locks")
    await holder.says("the command was stopped")
    assert has_ended()


async def test_a_child_that_survives_the_lock_is_reported(nodes, hold):
    holder, _ = await hold("sleep 300 & echo $!; wait", "--lease", "3s")
    async with await nats_library.connect(nodes.server) as client:
        await client.jetstream().purge_stream("KV_remaphore-remaphore-locks")
    await holder.says("lock L is lost")
    assert "parts of the command may still run" in holder.err
    assert str(int(holder.out)) in holder.err


async def test_a_step_may_finish_while_the_lock_is_held(hold):
    holder, _ = await hold("trap '' TERM; echo $$; read line; echo $line", "--grace", "0.1s")
    holder.process.terminate()
    await holder.says("the lock stays held")
    holder.process.stdin.write(b"finished\n")
    ended = await holder.end()
    assert (ended.out.split()[-1], "were killed" in ended.err) == (b"finished", False)
