"""The program that `remaphore lock` runs: starts it below `supervisor.py`, and forwards signals to it."""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress

from rmb_peer.remaphore import supervisor
from rmb_peer.runtime.processes.hangups import end_at_once
from rmb_peer.runtime.processes.program import REAP_S_MAX, kill_group

_ALWAYS_FORWARDED = (signal.SIGINT, signal.SIGTERM)
"""Forwarded even if they were ignored at the start. SIGHUP is not among them, so that `nohup` works."""

_SUDO_KILL_S = 2.0
"""Seconds that `sudo` waits before it kills a command that has timed out."""


def pass_on_ctrl_c(code: int) -> None:
    """End by SIGINT if `code` reports that signal and this process is in the foreground of a terminal.

    A shell shows the same code then, but it also ends the calling script or loop.
    """
    if code == 128 + signal.SIGINT:
        with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:  # noqa: PTH123 - as in the supervisor
            if os.tcgetpgrp(terminal.fileno()) == os.getpgrp():
                end_at_once(signal.SIGINT)


class Supervised:
    """A program that is killed, with its descendants, at a deadline or when this process ends.

    Attributes:
        ended: gives the exit code, or 128 plus the number of a signal. If a signal was sent to the program or ended it,
            its descendants have ended too.
        error: why the program could not be started; otherwise empty.
        expired: whether the program was killed because the deadline had passed.
        has_killed_children: whether descendants were killed because they outlived an interrupted program by `grace_s`.
        may_have_survivors: whether the wait for another user's processes was given up.
    """

    ended: asyncio.Task[int]

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self.has_killed_children = False
        self.may_have_survivors = False
        self._has_foreign = False
        self.error = ""
        self.expired = False
        self._pid: int | None = None
        self._early: list[int] = []
        self._channel: socket.socket

    @asynccontextmanager
    async def running(
        self, path: str, command: Sequence[str], environment: Mapping[str, str], deadline_s: float
    ) -> AsyncIterator[None]:
        """Start the program, and kill it if it still runs at the end of the block. `deadline_s` is a monotonic time.

        Raises:
            OSError, ValueError: the supervisor cannot be started with this command line and environment.
        """
        self._channel, theirs = socket.socketpair()
        self._channel.setblocking(False)
        theirs.set_inheritable(True)
        if signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:  # the kernel would discard the exit code
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        with self._channel, self._forwarding():
            with theirs:
                process = await asyncio.create_subprocess_exec(
                    *(sys.executable, "-I", "-S", supervisor.__file__, str(theirs.fileno())),
                    *(repr(deadline_s), repr(self._grace_s), path),
                    *command,
                    env=environment,
                    close_fds=False,  # the caller's, as in `3>log`; those that Python opens are not inherited
                    process_group=0,
                )
            self.ended = asyncio.create_task(self._follow(process))
            try:
                yield
            finally:
                with suppress(OSError):
                    self._channel.shutdown(socket.SHUT_WR)
                await asyncio.wait({self.ended}, timeout=REAP_S_MAX)
                if self._has_foreign:
                    await asyncio.wait({self.ended}, timeout=_SUDO_KILL_S)
                    self.may_have_survivors = not self.ended.done()
                if not self.ended.done():  # the supervisor is stopped, or waits for a process that it may not kill
                    self.signal(signal.SIGKILL)
                    with suppress(ProcessLookupError):
                        process.kill()
                    await self.ended

    def extend(self, deadline_s: float) -> None:
        """Let the program run until a later monotonic time."""
        with suppress(OSError):  # the supervisor has ended or is stopped
            self._channel.send(f"{deadline_s!r}\n".encode())

    def signal(self, number: int) -> None:
        """Send a signal to the program's process group, as soon as it exists."""
        if self._pid is None:
            self._early.append(number)
        else:
            kill_group(self._pid, number)

    @contextmanager
    def _forwarding(self) -> Iterator[None]:
        """Forward the signals that would end this process, and ignore those with which a terminal would stop it."""
        loop = asyncio.get_running_loop()
        forwarded = {*_ALWAYS_FORWARDED, *supervisor.terminating_signals()}
        for number in forwarded:
            loop.add_signal_handler(number, self.signal, number)
        before = {number: signal.signal(number, signal.SIG_IGN) for number in supervisor.STOPPING}
        try:
            yield
        finally:
            for number in forwarded:
                loop.remove_signal_handler(number)
            for number, handler in before.items():
                signal.signal(number, handler)

    async def _follow(self, process: asyncio.subprocess.Process) -> int:
        unread = b""
        with suppress(ConnectionError):  # the supervisor has left a deadline unread
            while received := await asyncio.get_running_loop().sock_recv(self._channel, 4096):
                *lines, unread = (unread + received).split(b"\n")
                for line in lines:
                    self._note(line.decode())
        code = await process.wait()
        if code < 0:  # the supervisor itself was killed
            self.signal(signal.SIGKILL)
        return code if code >= 0 else 128 - code

    def _note(self, line: str) -> None:
        kind, _, value = line.partition(" ")
        if kind == "pid":
            self._pid = int(value)
            for number in self._early:
                self.signal(number)
        elif kind == "error":
            self.error = value
        elif kind == "foreign":
            self._has_foreign = True
        elif kind == "killed":
            self.has_killed_children = True
        else:
            self.expired = True
