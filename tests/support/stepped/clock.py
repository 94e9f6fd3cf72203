"""An event loop whose clock stands still while anything works, and jumps to the next timer when all is idle."""

import asyncio
import mmap
import selectors
import socket
from contextlib import contextmanager
from pathlib import Path
from time import time as real_time_s
from types import SimpleNamespace

STEP_S_MAX = 1.0
"""The servers' timers are not known, so they fire at most this late."""

NOW = SimpleNamespace(uptime_s=1000.0, booted_s=real_time_s() - 1000.0)
"""What the clocks of `stepped_time` show."""

_TURN_S = 1e-6
_REAL_STEP_S = 0.01


class Clock(selectors.DefaultSelector):
    """The selector that moves time. It writes the time to `file`, for the servers.

    Attributes:
        servers_ahead_s: how wrong the clock of all Redis servers is.
        is_coarse: whether timers may fire up to `STEP_S_MAX` late. Many then fire together, which costs less.
        jobs: the number of threads and other work that it cannot observe. Meanwhile, waiting takes real time.
    """

    def __init__(self, file: Path):
        super().__init__()
        self.file = file
        self.servers_ahead_s = 0
        self.is_coarse = False
        self.jobs = 0
        NOW.booted_s = int(real_time_s()) - NOW.uptime_s
        self._servers: list[socket.socket] = []
        file.write_bytes(bytes(8))
        with file.open("r+b") as opened:
            self._shared = memoryview(mmap.mmap(opened.fileno(), 8)).cast("q")
        self.leap(0)

    def leap(self, seconds: float) -> None:
        """Let time pass at no cost, as if every machine had been paused."""
        NOW.uptime_s += seconds
        self._shared[0] = int((NOW.booted_s + NOW.uptime_s + self.servers_ahead_s) * 1e9)

    @contextmanager
    def real_time(self):
        """Do not jump during this block, which waits for another process or thread."""
        self.jobs += 1
        try:
            yield
        finally:
            self.jobs -= 1

    def watch(self, path: str) -> None:
        """Wait for the Redis server at this socket before each jump, until it closes the connection."""
        server = socket.socket(socket.AF_UNIX)
        server.connect(path)
        self._servers.append(server)

    def select(self, timeout=None):
        self.leap(_TURN_S)
        if (ready := super().select(0)) or timeout == 0:
            return ready
        step_s = min(timeout or STEP_S_MAX, _REAL_STEP_S if self.jobs else STEP_S_MAX)
        if self.is_coarse and step_s > _REAL_STEP_S:
            step_s = STEP_S_MAX
        ready = super().select(step_s) if self.jobs else self._after_servers()
        if not ready:
            self.leap(step_s)
        return ready

    def _after_servers(self):
        for _ in range(2):  # the second reply shows that a server has written all earlier ones
            self._servers = [server for server in self._servers if _replies(server)]
            if ready := super().select(0):
                return ready
        return []


def _replies(server: socket.socket) -> bool:
    try:
        server.send(b"PING\r\n")
        reply = server.recv(4096)
    except ConnectionError:
        reply = b""
    if not reply:
        server.close()
    return bool(reply)


class Loop(asyncio.SelectorEventLoop):
    def __init__(self, clock: Clock):
        super().__init__(clock)
        self.clock = clock

    def run_in_executor(self, *arguments):
        job = super().run_in_executor(*arguments)
        self.clock.jobs += 1
        job.add_done_callback(self._job_ended)
        return job

    def _job_ended(self, _) -> None:
        self.clock.jobs -= 1
