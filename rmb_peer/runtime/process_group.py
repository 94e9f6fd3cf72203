"""The processes that a program has left in its process group and its session."""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

_SEARCHES = 2  # a process may make a new group during the first


def has_members(leader: int) -> bool:
    """Return whether a process still runs in the process group of `leader`."""
    try:
        os.killpg(leader, 0)
    except (ProcessLookupError, PermissionError):  # macOS gives EPERM for zombies
        return False
    return sys.platform != "linux" or any(_running(os.getpgid, leader))


def kill_session(leader: int) -> None:
    """Kill the session of `leader`, which includes the groups that timeout(1) or job control made. Needs Linux."""
    for _ in range(_SEARCHES):
        for pid in _running(os.getsid, leader):
            with suppress(OSError):
                os.killpg(os.getpgid(pid), signal.SIGKILL)


def _running(leader_of: Callable[[int], int], leader: int) -> Iterator[int]:
    """Yield the members of a group or session, without zombies: in a container, no process may reap them."""
    for process in Path("/proc").glob("[0-9]*"):
        pid = int(process.name)
        with suppress(OSError):  # it has exited
            if leader_of(pid) == leader and (process / "stat").read_bytes().rpartition(b") ")[2][:1] != b"Z":
                yield pid
