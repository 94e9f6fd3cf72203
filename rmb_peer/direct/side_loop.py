"""A second event loop, in its own thread, for copying large responses.

iroh takes about 4 ms per MiB to move data between Python and Rust, with the GIL released. On the main loop, that would
delay every small message.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from rmb_peer.runtime.concurrency.loop_threads import loop_in_thread

T = TypeVar("T")


async def aside(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on a second event loop in a background thread, and return its result.

    Cancelling the caller cancels the coroutine.
    """
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, loop_in_thread("large answers")))
