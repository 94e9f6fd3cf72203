"""Finds and ends the processes that a program has started. Only Linux has the means."""

import fcntl
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path


def kill_session(leader: int) -> None:
    """Kill the process groups that timeout(1) or job control have made in the session of `leader`."""
    for _ in range(2):  # a process may make a new group during the first search
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # it has exited
                if os.getsid(int(process.name)) == leader:
                    os.killpg(os.getpgid(int(process.name)), signal.SIGKILL)


@contextmanager
def ending_with_us(group: int) -> Iterator[None]:
    """Make the kernel send SIGTERM to a process group if this process dies within the block, even by SIGKILL.

    The group owns both ends of an unused pipe. When the kernel closes one end, it signals the other's owner (fcntl(2)).
    """
    with ExitStack() as stack:
        if sys.platform == "linux":
            with suppress(OSError):  # the group has ended, or no file can be opened
                ends = os.pipe()
                for end in ends:
                    stack.callback(os.close, end)
                for end in ends:
                    stack.callback(fcntl.fcntl, end, fcntl.F_SETFL, 0)
                    fcntl.fcntl(end, fcntl.F_SETOWN, -group)
                    fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGTERM)
                    fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
        yield
