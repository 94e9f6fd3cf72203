"""Ends the stop of a service that waits for something which cannot finish. A job that is only long is never given up.

A signal to the whole process group also kills the workers of a `multiprocessing.Pool`, which then waits forever for
their results and locks. Python has no API that reports this, so this module looks at the threads' stacks.
"""

import asyncio
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from traceback import walk_stack
from types import FrameType
from typing import Any

from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import is_set_within

LOOK_S = 0.25
STUCK_S = 10.0
"""Seconds for which a stop is blocked before it gives up: first requests, then the exit. Kubernetes allows 30."""

_AWAITS_RESULT = {"ApplyResult.wait", "IMapIterator.next"}
_AWAITS_POOL = {"Pool._terminate_pool", "Pool.join"}
_AWAITS_THREADS = {"_python_exit", "Runner.close"}
_LOG = get_logger("serve")


class StuckStop:
    """Watches one run of a service that handles signals."""

    def __init__(self) -> None:
        self._workers: list[Any] = []
        self._has_aborted = False

    async def watch(self, stopping: asyncio.Event, running: Callable[[], int], abort: Callable[[], None]) -> None:
        """Call `abort` if the pools' workers die at the stop, and all `running` requests keep waiting for a pool."""
        latest: list[Any] = []
        while not await is_set_within(stopping, LOOK_S):
            self._workers = latest  # a pool replaces a dead worker at once, so the last look can be too late
            latest = _pool_workers()
        self._workers = self._workers or latest  # a pool that only the last look has seen
        await asyncio.sleep(STUCK_S / 2)
        if not self._have_workers_died():
            if count := running():
                event(_LOG, logging.WARNING, "waiting for requests; a second signal gives them up", running=count)
            return
        since_s = time.monotonic()
        while time.monotonic() - since_s < STUCK_S / 2:
            await asyncio.sleep(LOOK_S)
            if not 0 < running() <= sum(_is_in(frame, _AWAITS_RESULT) for frame in sys._current_frames().values()):
                since_s = time.monotonic()
        advice = "signal only the main process, as systemd does with KillMode=mixed"
        event(_LOG, logging.ERROR, "the signal has killed the workers of a process pool", advice=advice)
        self._has_aborted = True
        abort()

    def limit_exit(self) -> None:
        """End the process if it keeps waiting for a broken pool, or for the handlers that do. Other code may go on."""
        if self._workers:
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

    def _have_workers_died(self) -> bool:
        return bool(self._workers) and all(worker.exitcode for worker in self._workers)


def _pool_workers() -> list[Any]:
    """Unlike `active_children`, this reaps no child for which a handler is waiting."""
    children = getattr(sys.modules.get("multiprocessing.process"), "_children", ())
    return [child for child in list(children) if "PoolWorker" in child.name]


def _is_in(frame: FrameType | None, functions: set[str]) -> bool:
    return frame is not None and any(caller.f_code.co_qualname in functions for caller, _ in walk_stack(frame))
