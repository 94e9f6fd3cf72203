"""A second event loop, in a thread, for the bytes of large answers.

The package iroh takes about 4 ms for each MiB that passes between Python and Rust, without the interpreter's lock. On
the program's own loop every step of every small message would wait for that.
"""

import asyncio
import threading
from collections.abc import Coroutine
from functools import cache
from typing import Any, TypeVar

T = TypeVar("T")


async def aside(work: Coroutine[Any, Any, T]) -> T:
    """Run it there; it is cancelled with its caller."""
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, _loop()))


@cache
def _loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="large answers", daemon=True).start()
    return loop
