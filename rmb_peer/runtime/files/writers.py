"""Whether a program still has a file open for writing. All functions block."""

import errno
import fcntl
import os
import signal
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

CLOSING_S = 0.2
"""Seconds for which a file may stay open: a program's new child process has its descriptors until it starts."""


def stays_open(descriptor: int, directory: Path, wait_s: float = CLOSING_S) -> bool:
    """Return whether a file is known to have a writer. `directory` must be on its file system."""
    if not (has_writer(descriptor) and _knows_writers(directory)):
        return False
    end_s = time.monotonic() + wait_s
    while (is_open := has_writer(descriptor)) and time.monotonic() < end_s:
        time.sleep(CLOSING_S / 10)
    return bool(is_open)


def has_writer(descriptor: int) -> bool | None:
    """Return whether Linux denies a read lease, as it does if there is a writer.

    It tells only the file's owner, and a process with CAP_LEASE. Others get `None`.
    """
    if sys.platform == "linux":
        try:
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # a new writer's SIGIO would end this process
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        except OSError as error:
            return error.errno == errno.EAGAIN or None
        return False
    return None


def is_written_here(descriptor: int) -> bool:
    """Return whether this process has the same file open for writing, on Linux."""
    status = os.fstat(descriptor)
    for path in Path("/proc/self/fd").glob("*"):
        with suppress(OSError):  # it was closed meanwhile
            other = int(path.name)
            if os.path.samestat(status, os.fstat(other)) and fcntl.fcntl(other, fcntl.F_GETFL) & os.O_ACCMODE:
                return True
    return False


def _knows_writers(directory: Path) -> bool:
    """A network file system may deny every lease."""
    try:
        descriptor, name = tempfile.mkstemp(dir=directory, prefix=".")
    except OSError:
        return False
    os.close(descriptor)
    try:
        with Path(name).open("rb") as file:
            return not has_writer(file.fileno())
    finally:
        Path(name).unlink()
