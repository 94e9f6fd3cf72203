"""Writing a command's output from the event loop, and waiting until the next program of a pipeline has read it."""

import asyncio
import fcntl
import os
import select
import stat
import sys
import termios
import threading
import time
from concurrent.futures import Future
from typing import TextIO

from rmb_peer.runtime.processes.whole_writes import write_whole

_SPIN_S = 0.001  # a fast reader needs less than the event loop's shortest sleep
_POLL_S_MAX = 0.05


async def write_output(output: TextIO, data: bytes) -> None:
    """Write `data` to standard output or standard error. A write that could block is left to `write_in_thread`."""
    output.flush()
    try:
        descriptor = output.fileno()
    except OSError:  # replaced by an object in memory
        output.buffer.write(data)
        return
    _, writable, _ = select.select([], [descriptor], [], 0)
    if writable and len(data) <= select.PIPE_BUF:
        write_whole(descriptor, data)
    else:
        await write_in_thread(descriptor, data)


async def write_in_thread(descriptor: int, data: bytes) -> None:
    """Write all of `data` in a daemon thread, so that a reader that has paused cannot delay a signal or the exit."""
    written: Future[int] = Future()
    written.set_running_or_notify_cancel()

    def write() -> None:
        try:
            written.set_result(write_whole(descriptor, data))
        except OSError as error:
            written.set_exception(error)

    threading.Thread(target=write, name="rmb-output", daemon=True).start()
    await asyncio.wrap_future(written)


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
