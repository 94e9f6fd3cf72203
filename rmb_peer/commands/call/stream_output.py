"""The output of `rmb-peer call --stream`: each part is written before the next one is read."""

import asyncio
import codecs
import contextlib
import errno
import fcntl
import os
import stat
import sys
from collections.abc import Callable, Iterator

from rmb_peer.commands.shared.output_pipe import write_in_thread
from rmb_peer.commands.shared.payload_text import one_line
from rmb_peer.queues.codec.program_side import JSON_SCHEMA
from rmb_peer.runtime.display.printable import printable
from rmb_peer.sdk.calls import Answer
from rmb_peer.sdk.streams import Stream


class TerminalText:
    """A renderer of parts for a terminal: JSON values on a line each, other bytes as text without control codes."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")  # a character may span two parts

    def __call__(self, part: Answer) -> bytes:
        """Return the text to show for the next part."""
        if part.schema == JSON_SCHEMA:
            return f"{one_line(part.payload)}\n".encode()
        lines = self._decoder.decode(part.payload).replace("\r\n", "\n").split("\n")
        return "\n".join(printable(line.expandtabs()) for line in lines).encode()


async def write_parts(stream: Stream, render: Callable[[Answer], bytes], descriptor: int) -> None:
    """Write the rendered parts of `stream` to a file descriptor. The stream is cancelled unless it ends by itself.

    Raises:
        BrokenPipeError: the descriptor is a pipe, and its reader has closed it.
        CallError: the stream failed.
    """
    async with stream:
        while True:
            with _while_pipe_is_open(descriptor):
                part = await anext(stream, None)
            if part is None:
                return
            await write_in_thread(descriptor, render(part))


@contextlib.contextmanager
def _while_pipe_is_open(descriptor: int) -> Iterator[None]:
    """Interrupt the block with `BrokenPipeError` when a pipe loses its reader, so that a silent stream ends too."""
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    assert task is not None
    closed = False

    def on_closed() -> None:
        nonlocal closed
        closed = True
        loop.remove_reader(descriptor)
        task.cancel()

    write_only = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY
    if not (sys.platform == "linux" and write_only and stat.S_ISFIFO(os.fstat(descriptor).st_mode)):
        yield
        return
    loop.add_reader(descriptor, on_closed)  # Linux reports the write end of a pipe as readable only on this error
    try:
        yield
    except asyncio.CancelledError:
        if closed and task.uncancel() == 0:
            raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from None
        raise
    finally:
        loop.remove_reader(descriptor)
