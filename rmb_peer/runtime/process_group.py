"""The processes that a program has left in its process group or session. Only Linux shows them."""

import os
import signal
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path


def has_running_thread(leader: int) -> bool:
    """Return whether a thread in the process group of `leader` computes or waits for a disk."""
    for process in _members(leader):
        with suppress(OSError):  # it has exited
            states = (path.read_bytes().rpartition(b") ")[2][:1] for path in process.glob("task/*/stat"))
            if any(state in (b"R", b"D") for state in states):
                return True
    return False


def kill_all_but_filters(leader: int, input_inode: int) -> bool:
    """Kill the members of the process group of `leader` that are no filters, and return whether there were any.

    The standard input of a filter is a pipe, other than the leader's own input, which has the inode `input_inode`.
    """
    has_killed = False
    for process in _members(leader):
        with suppress(OSError):  # it has exited, or has closed its input as `cat` does just before its exit
            source = (process / "fd/0").stat()
            if not stat.S_ISFIFO(source.st_mode) or source.st_ino == input_inode:
                os.kill(int(process.name), signal.SIGKILL)
                has_killed = True
    return has_killed


def kill_session(leader: int) -> None:
    """Kill the process groups that timeout(1) or job control have made in the session of `leader`."""
    for _ in range(2):  # a process may make a new group during the first search
        for process in _members(leader, os.getsid):
            with suppress(OSError):  # it has exited
                os.killpg(os.getpgid(int(process.name)), signal.SIGKILL)


def _members(leader: int, leader_of: Callable[[int], int] = os.getpgid) -> list[Path]:
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has exited
            if leader_of(int(process.name)) == leader:
                found.append(process)
    return found
