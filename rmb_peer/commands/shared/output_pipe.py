"""Waiting until the next program of a pipeline has read this command's output."""

import asyncio
import fcntl
import os
import select
import stat
import sys
import termios
import time

_SPIN_S = 0.001  # a fast reader needs less than the event loop's shortest sleep
_POLL_S_MAX = 0.05


async def until_output_is_read() -> None:
    """If standard output is a pipe, wait until it is empty. Other systems than Linux may always report it as empty.

    Raises:
        BrokenPipeError: the reader has closed the pipe, and left output unread.
    """
    try:
        output = sys.stdout.fileno()
    except OSError:  # replaced by an object in memory
        return
    if not stat.S_ISFIFO(os.fstat(output).st_mode):
        return
    closing = select.poll()
    closing.register(output, select.POLLERR)
    began_s = time.monotonic()
    is_closed = False
    while any(fcntl.ioctl(output, termios.FIONREAD, bytes(4))):
        if is_closed:
            raise BrokenPipeError
        is_closed = bool(closing.poll(0))
        waited_s = time.monotonic() - began_s
        await asyncio.sleep(0 if waited_s < _SPIN_S else min(waited_s / 4, _POLL_S_MAX))
