"""The choice between the event loop and a worker thread for signing and verifying messages."""

import asyncio
from collections.abc import Callable, Sequence
from typing import TypeVar

FEW = 8
FEW_BYTES = 64 * 1024
"""Largest batch of messages, by count and bytes, that is signed or verified on the event loop.

For such a batch, switching to a worker thread would take longer than the work.
"""

T = TypeVar("T")


async def in_thread_unless_few(work: Callable[[], T], contents: Sequence[bytes]) -> T:
    """Call `work`, which signs or verifies the messages `contents`, and return its result.

    It runs on the event loop if the messages are few and small (`FEW`, `FEW_BYTES`), otherwise in a worker thread.
    """
    return await in_thread_unless_small(work, len(contents), sum(map(len, contents)))


async def in_thread_unless_small(work: Callable[[], T], count: int, size_bytes: int) -> T:
    """Call `work` and return its result. Use a worker thread unless the job is small.

    The job handles `count` messages of `size_bytes` in total. It is small if those are within `FEW` and `FEW_BYTES`.
    """
    if count <= FEW and size_bytes <= FEW_BYTES:
        return work()
    return await asyncio.to_thread(work)
