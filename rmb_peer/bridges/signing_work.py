"""Where messages are signed and verified."""

import asyncio
from collections.abc import Callable, Sequence
from typing import TypeVar

FEW, FEW_BYTES = 8, 64 * 1024
"""The way to a thread and back takes longer than these, and on a busy machine much longer."""

T = TypeVar("T")


async def in_thread_unless_few(work: Callable[[], T], contents: Sequence[bytes]) -> T:
    """Do the work on these contents."""
    if len(contents) <= FEW and sum(map(len, contents)) <= FEW_BYTES:
        return work()
    return await asyncio.to_thread(work)
