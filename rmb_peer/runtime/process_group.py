"""The process groups that a program has left in its session. Only Linux shows them."""

import os
import signal
from contextlib import suppress
from pathlib import Path


def kill_session(leader: int) -> None:
    """Kill the process groups that timeout(1) or job control have made in the session of `leader`."""
    for _ in range(2):  # a process may make a new group during the first search
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # it has exited
                if os.getsid(int(process.name)) == leader:
                    os.killpg(os.getpgid(int(process.name)), signal.SIGKILL)
