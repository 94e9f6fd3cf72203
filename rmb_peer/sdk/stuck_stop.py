"""Ends the stop of a service that waits for something which cannot finish. A job that is only long is never given up.

A signal to the whole process group also kills the workers of a `multiprocessing.Pool`. The pool replaces them at once,
and then waits forever for their results and locks. Python has no API that reports this. So this module wraps the
function with which a pool removes dead workers, and after such a death it looks at the threads' stacks.
"""

import asyncio
import logging
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from importlib import import_module
from traceback import walk_stack
from types import FrameType
from typing import Any

from rmb_peer.runtime.logs import event, get_logger

LOOK_S = 0.25
STUCK_S = 10.0
"""Seconds for which a stop is blocked before it gives up: first requests, then the exit. Kubernetes allows 30."""

_SIGNALLED = {-signal.SIGTERM, 1}  # exit codes; 1 follows a KeyboardInterrupt
_AWAITS_POOL = {"Pool._terminate_pool", "Pool.join"}
_AWAITS_RESULT = {"ApplyResult.wait", "IMapIterator.next", *_AWAITS_POOL}
_AWAITS_THREADS = {"_python_exit", "Runner.close"}
_LOG = get_logger("serve")


class StuckStop:
    """Watches one run of a service that handles signals."""

    def __init__(self) -> None:
        self._last_death_s = -math.inf
        self._stop_s = math.inf
        self._has_aborted = False

    async def watch(self, stopping: asyncio.Event, running: Callable[[], int], abort: Callable[[], None]) -> None:
        """Call `abort` if a pool's workers die at the stop, and all `running` requests keep waiting for a pool."""
        self._record_deaths()
        await stopping.wait()
        self._stop_s = time.monotonic()
        await asyncio.sleep(STUCK_S / 2)
        if count := running():
            event(_LOG, logging.WARNING, "waiting for requests; a second signal gives them up", running=count)
        since_s = time.monotonic()
        while time.monotonic() - since_s < STUCK_S / 2:
            await asyncio.sleep(LOOK_S)
            if not (self._have_workers_died() and 0 < running() <= _count_waiting_threads()):
                since_s = time.monotonic()
        advice = "signal only the main process, as systemd does with KillMode=mixed"
        event(_LOG, logging.ERROR, "the signal has killed the workers of a process pool", advice=advice)
        self._has_aborted = True
        abort()

    def limit_exit(self) -> None:
        """End the process if it keeps waiting for a broken pool, or for the handlers that do. Other code may go on."""
        if _pool_workers() or self._have_workers_died():
            threading.Thread(target=self._end_if_blocked, daemon=True).start()

    def _end_if_blocked(self) -> None:
        since_s = time.monotonic()
        while time.monotonic() - since_s < STUCK_S:
            time.sleep(LOOK_S)
            main = sys._current_frames().get(threading.main_thread().ident or 0)
            is_in_pool = _is_in(main, _AWAITS_POOL) and self._have_workers_died()
            if not is_in_pool and not (_is_in(main, _AWAITS_THREADS) and self._has_aborted):
                since_s = time.monotonic()
        event(_LOG, logging.ERROR, "exiting without waiting for a broken process pool")
        for worker in _pool_workers():
            worker.kill()
        with suppress(OSError, ValueError, AttributeError):  # it is closed or missing
            sys.stdout.flush()
        os._exit(1)

    def _record_deaths(self) -> None:
        pool_class: Any = import_module("multiprocessing.pool").Pool
        remove_dead = getattr(pool_class, "_join_exited_workers", None)
        if remove_dead is None:  # a later Python: the stop then waits, as for any other handler
            return

        def remove_and_record(workers: list[Any]) -> object:
            before = list(workers)
            has_removed = remove_dead(workers)
            if _is_any_signalled(worker for worker in before if worker not in workers):
                self._last_death_s = time.monotonic()
            return has_removed

        pool_class._join_exited_workers = staticmethod(remove_and_record)

    def _have_workers_died(self) -> bool:
        """A pool can notice the signal before the event loop does. One that is shutting down removes no workers."""
        return self._last_death_s > self._stop_s - STUCK_S / 2 or _is_any_signalled(_pool_workers())


def _is_any_signalled(workers: Iterable[Any]) -> bool:
    return any(worker.exitcode in _SIGNALLED for worker in workers)


def _count_waiting_threads() -> int:
    return sum(_is_in(frame, _AWAITS_RESULT) for frame in sys._current_frames().values())


def _pool_workers() -> list[Any]:
    """Unlike `active_children`, this reaps no child for which a handler is waiting."""
    children = getattr(sys.modules.get("multiprocessing.process"), "_children", ())
    return [child for child in list(children) if "PoolWorker" in child.name]


def _is_in(frame: FrameType | None, functions: set[str]) -> bool:
    return frame is not None and any(caller.f_code.co_qualname in functions for caller, _ in walk_stack(frame))
