"""Reading of a command's input while its event loop keeps running, and so notices a lost connection."""

import asyncio
import os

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
