"""Lets a service in a background thread finish its requests when Python exits.

Python closes all thread pools, then joins the threads that are not daemons, and only then runs `atexit` functions.
Handlers need the pools, so a service stops before the first step, through the hook that the pools themselves use.
"""

import asyncio
import atexit
import os
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import thread as pools
from contextlib import contextmanager, suppress
from dataclasses import dataclass

_POLL_S = 0.02


@dataclass(frozen=True, slots=True)
class _Serving:
    stop: Callable[[], None]
    needs_threads: bool
    loop: asyncio.AbstractEventLoop
    pid: int


_serving: list[_Serving] = []


def are_pools_closed() -> bool:
    """Return whether thread pools reject work, because the main thread has ended."""
    return pools._shutdown


def is_from_closed_pool(error: BaseException) -> bool:
    """Return whether `error` is a pool's rejection at exit, as in `asyncio.to_thread` or an async Django query."""
    submit = pools.ThreadPoolExecutor.submit.__code__
    return are_pools_closed() and any(frame.f_code is submit for frame, _ in traceback.walk_tb(error.__traceback__))


@contextmanager
def finished_at_exit(stop: Callable[[], None], *, needs_threads: bool) -> Iterator[None]:
    """If Python exits during the block, call `stop` and delay the exit until the block ends.

    A service that needs no threads outlives the main thread if another thread keeps the program running.
    """
    serving = _Serving(stop, needs_threads, asyncio.get_running_loop(), os.getpid())
    with suppress(RuntimeError):  # the main thread has ended already
        threading._register_atexit(_finish)  # type: ignore[attr-defined]
    atexit.unregister(_finish)
    atexit.register(_finish)  # the latest runs first, while the handlers' clients are still open
    _serving.append(serving)
    try:
        yield
    finally:
        _serving.remove(serving)


def _finish() -> None:
    others = set(threading.enumerate()) - {threading.main_thread(), threading.current_thread()}
    continues = any(not one.daemon and one not in pools._threads_queues for one in others)
    ending = [one for one in _serving.copy() if one.pid == os.getpid() and (one.needs_threads or not continues)]
    for one in ending:
        one.stop()
    while any(one in _serving and one.loop.is_running() for one in ending):
        time.sleep(_POLL_S)  # unlike a lock, this lets greenlets run even if threads are not patched
