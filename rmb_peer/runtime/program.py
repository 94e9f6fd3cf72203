"""Execution of subprocesses in their own process groups, with output forwarding and cleanup of their children."""

import asyncio
import contextlib
import ctypes
import logging
import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, cast

from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.process_group import has_running_thread, kill_all_but_filters, kill_session
from rmb_peer.runtime.tasks import is_set_within

AnyPath = str | bytes
Write = Callable[[bytes], object]
"""Callback that receives a chunk of a subprocess's output."""

PIPE_GRACE_S = 0.5
"""Seconds to wait for a killed program's output to close: a child that left its process group may hold the pipe."""
REAP_S_MAX = 2.0
"""Seconds to wait for a killed program to exit, since it may hang in the kernel. The value is an estimate."""
IDLE_CHILD_S = 0.5
"""Seconds between looks at an exited program's children. If they sleep, and write nothing until the next, they end."""
FILTERS_S_MAX = 5.0
"""Seconds that filters get after the exit, apart from pauses of the reader. A helper may only have inherited a pipe."""

_LOG = get_logger("serve")
_PR_SET_PDEATHSIG = 1  # prctl(2), Linux
_STDIN = 0
_STDOUT = 1
_STDERR = 2


def end_with_parent(number: int = signal.SIGTERM) -> None:
    """Make the kernel send signal `number` to this child process when its parent dies. For `preexec_fn`.

    This works even if the parent is killed by SIGKILL. It does nothing outside Linux, so a child can outlive its parent
    there. If that child is an embedded Redis server, it is later found again through its socket.
    """
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)


def kill_group(leader: int, number: int = signal.SIGKILL) -> None:
    """Send signal `number` to all processes in the process group led by pid `leader`; ignore a group that is gone."""
    with contextlib.suppress(ProcessLookupError, PermissionError):  # already exited; macOS gives EPERM for zombies
        os.killpg(leader, number)


async def run(
    program: Sequence[AnyPath],
    environment: Mapping[bytes, bytes],
    output: Write,
    errors: Write | None = None,
    *,
    stop: asyncio.Event,
    payload: bytes | None = None,
    executable: AnyPath | None = None,
    ends_with_us: bool = False,
    may_leave_children: bool = False,
    attach: Callable[[asyncio.ReadTransport], object] | None = None,
    is_paused: Callable[[], bool] = bool,
) -> int:
    """Run a program once, without a shell. Cancelling kills the program and its session.

    Args:
        program: the command and its arguments.
        environment: the program's complete environment.
        output: receives standard output.
        errors: receives standard error; if None, `output` receives both, in the order written.
        stop: when set, the program and its session are killed.
        payload: standard input, which the program need not read; None for no input.
        executable: the file to run, instead of searching the `PATH` of `environment`.
        ends_with_us: terminate the program when this process dies.
        may_leave_children: let children outlive the program, and return once all have closed the output pipes.
            Otherwise the process group is killed once the program has exited and its output has ended.
        attach: receives the pipe of standard output, to pause and resume reading from it.
        is_paused: returns whether reading is paused, so that a silent pipe says nothing about its writers.

    Returns:
        the exit code, or the negated number of the signal that terminated the program.

    Raises:
        OSError: the program cannot be started.
        ValueError: an argument or variable contains a NUL.
    """
    transport, watcher = await asyncio.get_running_loop().subprocess_exec(
        partial(_Watcher, output, errors),
        *program,
        executable=executable,
        env=environment,
        stdin=asyncio.subprocess.DEVNULL if payload is None else asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT if errors is None else asyncio.subprocess.PIPE,
        start_new_session=True,
        preexec_fn=end_with_parent if ends_with_us else None,
    )
    over = asyncio.ensure_future(watcher.over.wait() if may_leave_children else watcher.end_children(is_paused))
    stopped = asyncio.ensure_future(stop.wait())
    try:
        if attach is not None:
            attach(cast(asyncio.ReadTransport, transport.get_pipe_transport(_STDOUT)))
        if payload is not None:
            watcher.feed(payload)
        await asyncio.wait({over, stopped}, return_when=asyncio.FIRST_COMPLETED)
        if not over.done():
            _interrupt(transport.get_pid())
            await asyncio.wait({over}, timeout=PIPE_GRACE_S)
    finally:
        if not over.done():
            _interrupt(transport.get_pid())
        over.cancel()
        stopped.cancel()
        with contextlib.closing(transport):  # closing first could reap the program, and asyncio would report 255
            await is_set_within(watcher.exited, REAP_S_MAX)
    code = transport.get_returncode()
    return -signal.SIGKILL if code is None else code


def _interrupt(leader: int) -> None:
    kill_group(leader)
    kill_session(leader)


class _Watcher(asyncio.SubprocessProtocol):
    """An asyncio subprocess protocol that passes a child's stdout and stderr to callbacks.

    It sets the event `exited` when the child exits, and the event `over` once the output pipes are closed too.
    """

    def __init__(self, output: Write, errors: Write | None) -> None:
        self._writes = {_STDOUT: output} | ({} if errors is None else {_STDERR: errors})
        self._open_pipes = set(self._writes)
        self._output_ended = asyncio.Event()
        self._was_active = False
        self._input_inode = 0
        self._transport: Any = None
        self.over = asyncio.Event()
        self.exited = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def feed(self, payload: bytes) -> None:
        stdin = cast(asyncio.WriteTransport, self._transport.get_pipe_transport(_STDIN))
        with contextlib.suppress(AttributeError, ValueError):  # uvloop uses a socket; or the program has closed it
            self._input_inode = os.fstat(stdin.get_extra_info("pipe").fileno()).st_ino
        stdin.write(payload)
        stdin.close()  # flushes first; harmless if the program has closed the pipe

    async def end_children(self, is_paused: Callable[[], bool]) -> None:
        """Kill the process group after the program's exit and the end of its output, and wait for `over`.

        A filter such as `tee` or `gzip` still writes after the exit, so it is spared until it is idle or overdue.
        """
        await self.exited.wait()
        leader = self._transport.get_pid()
        self._was_active = True
        left_s = FILTERS_S_MAX
        while not await is_set_within(self._output_ended, IDLE_CHILD_S):
            is_idle = not self._was_active or left_s <= 0
            if kill_all_but_filters(leader, self._input_inode) or is_idle:
                text = "the program left processes that held its standard output; they were killed"
                event(_LOG, logging.WARNING, text, advice="wait for them in the program, or redirect their output")
            if is_idle:
                break
            paused = is_paused()
            left_s -= 0 if paused else IDLE_CHILD_S
            self._was_active = paused or has_running_thread(leader)
        kill_group(leader)
        await self.over.wait()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self._was_active |= fd == _STDOUT
        self._writes[fd](data)

    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:
        self._open_pipes.discard(fd)
        if fd == _STDOUT:
            self._output_ended.set()
        self._check_over()

    def process_exited(self) -> None:
        self.exited.set()
        if self._transport.is_closing():  # if the start is cancelled, asyncio kills only the program itself
            _interrupt(self._transport.get_pid())
        self._check_over()

    def _check_over(self) -> None:
        if self.exited.is_set() and not self._open_pipes:
            self.over.set()
