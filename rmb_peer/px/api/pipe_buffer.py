"""Operations on the kernel's buffer of a pipe or socket. Most of them have an effect only on Linux."""

import fcntl
import os
import select
import socket
import stat
import sys
import termios
from contextlib import suppress

PIPE_BYTES_MAX = 1 << 20


def bytes_in_pipe(file: int) -> int:
    """Return the number of unread bytes in a pipe."""
    return int.from_bytes(fcntl.ioctl(file, termios.FIONREAD, bytes(4)), sys.byteorder)


def enlarge(file: int) -> None:
    """Give a pipe room for `PIPE_BYTES_MAX`, if the system allows that."""
    if sys.platform == "linux":
        with suppress(OSError):
            fcntl.fcntl(file, fcntl.F_SETPIPE_SZ, PIPE_BYTES_MAX)


def room_bytes(file: int) -> int:
    """Return how much a file takes without waiting for its reader, once `poll` has reported it as writable.

    Standard output cannot be made non-blocking instead, because other processes share that flag.
    """
    mode = os.fstat(file).st_mode
    if stat.S_ISREG(mode):
        return sys.maxsize
    if sys.platform == "linux":
        if stat.S_ISFIFO(mode) and not bytes_in_pipe(file):
            return fcntl.fcntl(file, fcntl.F_GETPIPE_SZ)
        if stat.S_ISSOCK(mode):  # a writable socket has at least a third of its buffer free
            with socket.socket(fileno=os.dup(file)) as copy:
                return copy.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) // 4
    return select.PIPE_BUF


def take_back(file: int, written: bytes) -> int:
    """Remove the unread end of `written` from the pipe with the writing end `file`, and return its length.

    Bytes of an earlier writer stay. Nothing is removed if another writer's bytes came later, or if this process may not
    read the pipe.
    """
    try:
        with os.fdopen(os.open(f"/proc/self/fd/{file}", os.O_RDWR | os.O_NONBLOCK), "r+b", buffering=0) as pipe:
            unread = pipe.read(bytes_in_pipe(file)) or b""  # one call, so that the reader cannot come between
            is_own_end = written.endswith(unread) or unread.endswith(written)
            taken = min(len(unread), len(written)) if is_own_end else 0
            pipe.write(unread[: len(unread) - taken])
            return taken
    except OSError:
        return 0
