"""The threads in which a bridge hashes objects.

The first hash takes seconds, because it compiles BLAKE3. It must occupy neither the event loop nor the loop's own
threads, which message replication needs.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar, TypeVarTuple

_Arguments = TypeVarTuple("_Arguments")
_Result = TypeVar("_Result")

_THREADS = ThreadPoolExecutor(thread_name_prefix="hashing")


async def in_hashing_thread(function: Callable[[*_Arguments], _Result], *arguments: *_Arguments) -> _Result:
    """Call `function` in one of these threads, and return its result."""
    return await asyncio.get_running_loop().run_in_executor(_THREADS, function, *arguments)
