"""Event loops in background threads, which run until the process ends and never delay its exit."""

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache
from typing import Any, TypeVar

_T = TypeVar("_T")


def loop_in_thread(name: str) -> asyncio.AbstractEventLoop:
    """Return the event loop of the thread with this name. The first call starts the thread."""
    return _started(name, os.getpid())  # a forked child does not inherit its parent's threads


@cache
def _started(name: str, _pid: int) -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    loop.set_default_executor(DaemonThreads())
    threading.Thread(target=loop.run_forever, name=name, daemon=True).start()
    return loop


class DaemonThreads(ThreadPoolExecutor):
    """Runs each call in a daemon thread. Python waits for a pool's threads at exit, even for a stuck name lookup."""

    def submit(self, function: Callable[..., _T], /, *arguments: Any, **named: Any) -> Future[_T]:
        outcome: Future[_T] = Future()
        outcome.set_running_or_notify_cancel()

        def run() -> None:
            try:
                outcome.set_result(function(*arguments, **named))
            except Exception as error:  # noqa: BLE001 - passed to the caller
                outcome.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return outcome
