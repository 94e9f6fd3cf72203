"""Reading of a command's input while its event loop keeps running, and so notices a lost connection."""

import asyncio
import os
from collections.abc import AsyncIterator

from rmb_peer.runtime.files.line_splitter import LineSplitter

READ_BYTES = 64 * 1024


async def read_available(descriptor: int) -> bytes:
    """Wait until a file descriptor has data, and return up to `READ_BYTES` of it.

    A thread is used only if the event loop cannot poll the descriptor, because a blocked thread delays Ctrl-C.
    """
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    try:
        loop.add_reader(descriptor, readable.set)
    except (PermissionError, NotImplementedError):  # a file; Windows
        return await asyncio.to_thread(os.read, descriptor, READ_BYTES)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)
    return os.read(descriptor, READ_BYTES)


async def read_lines(descriptor: int, bytes_max: int) -> AsyncIterator[list[bytes]]:
    """Yield a file descriptor's lines in batches, as they arrive, without their LF or CRLF.

    Of a line that is longer than `bytes_max`, only a start above that limit is yielded, without waiting for its end.
    """
    with_return = bytes_max + 1
    splitter = LineSplitter(with_return)
    chunk = b"begin"
    while chunk:
        chunk = await read_available(descriptor)
        if lines := splitter.feed(chunk):
            yield [line.removesuffix(b"\r") for line in lines]
