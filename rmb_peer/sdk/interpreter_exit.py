"""Lets a service in a background thread finish its requests when Python exits.

Python closes all thread pools, then joins the threads that are not daemons, and only then runs `atexit` functions.
Handlers need the pools, so a service stops before the first step, through the hook that the pools themselves use.
The same hook limits the wait for handlers that hang.
"""

import asyncio
import atexit
import logging
import math
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from concurrent.futures import thread as pools
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, WeakSet

from rmb_peer.runtime.logs import event, get_logger

_POLL_S = 0.02
_IDLE_ENDS_S = 0.5
_LEAVE_S = 4.0  # after the grace, for a handler's cleanup and the deletion of the heartbeat
_LOG = get_logger("serve")


@dataclass(frozen=True, slots=True)
class _Serving:
    stop: Callable[[], None]
    leave: Callable[[], None]
    grace_s: float
    needs_threads: bool
    loop: asyncio.AbstractEventLoop
    pid: int


class _Wait(NamedTuple):
    """The monotonic times until which the exit waits for a thread of a command, normally and in a failed program."""

    command: str
    until_s: float
    failed_until_s: float


_serving: list[_Serving] = []
_closed: WeakKeyDictionary[threading.Thread, _Wait] = WeakKeyDictionary()
_no_daemons: WeakSet[threading.Thread] = WeakSet()  # they look like daemons while they submit work
_queues: Any = pools._threads_queues  # the threads that the pools join at exit

WORK_OWNER: ContextVar[tuple[str, list[bool]]] = ContextVar("work_owner")
"""The command of the current handler, and a list that is empty unless that handler has been cancelled."""


class HandlerThreads(pools.ThreadPoolExecutor):
    """The threads of one command. Unlike those of other pools, they can be abandoned.

    They start as daemons, so only the pool's own hook waits for them. A handler's threads do not inherit that.
    """

    def __init__(self, count: int | None, command: str) -> None:
        is_daemon = threading.current_thread().daemon
        super().__init__(count, f"rmb-{command[:32]}", _set_daemon, (is_daemon,))
        self._command = command

    def submit(self, work: Callable[..., Any], /, *arguments: Any, **options: Any) -> Future[Any]:
        is_daemon = threading.current_thread().daemon
        if not is_daemon:
            _no_daemons.add(threading.current_thread())
        _set_daemon(True)  # a pool has no option for that, but its threads inherit it
        try:
            return super().submit(work, *arguments, **options)
        finally:
            _set_daemon(is_daemon)

    def close(self, until_s: float, failed_until_s: float = math.inf) -> None:
        """Take no more work. The exit waits for running work until these monotonic times; see `_Wait`."""
        self.shutdown(wait=False, cancel_futures=True)
        _closed.update(dict.fromkeys(self._threads, _Wait(self._command, until_s, failed_until_s)))


class LoopThreads(HandlerThreads):
    """An event loop's default executor. It is like asyncio's, but can abandon the work of cancelled handlers."""

    def __init__(self) -> None:
        super().__init__(None, "")
        self._thread_name_prefix = "asyncio"
        self._owners: dict[threading.Thread, tuple[str, list[bool]]] = {}
        self._waits: dict[threading.Thread, _Wait] = {}

    def submit(self, work: Callable[..., Any], /, *arguments: Any, **options: Any) -> Future[Any]:
        owner = WORK_OWNER.get(("", []))

        def run() -> Any:
            self._owners[threading.current_thread()] = owner
            try:
                return work(*arguments, **options)
            finally:
                del self._owners[threading.current_thread()]

        return super().submit(run)

    def abandon(self, command: str, until_s: float, failed_until_s: float = math.inf) -> None:
        """Wait for the work of this command's cancelled handlers only until these monotonic times; see `_Wait`."""
        for thread, (name, interrupted) in self._owners.copy().items():
            if name == command and interrupted:
                self._waits[thread] = _closed[thread] = _Wait(command, until_s, failed_until_s)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        super().shutdown(wait=False, cancel_futures=cancel_futures)
        for thread in self._threads if wait else ():
            if thread in self._waits:
                _join(thread, self._waits[thread], time.monotonic())
            else:
                thread.join()


def _set_daemon(is_daemon: bool) -> None:
    threading.current_thread()._daemonic = is_daemon  # type: ignore[attr-defined]


def are_pools_closed() -> bool:
    """Return whether thread pools reject work, because the main thread has ended."""
    return pools._shutdown


def is_from_closed_pool(error: BaseException) -> bool:
    """Return whether `error` is a pool's rejection at exit, as in `asyncio.to_thread` or an async Django query."""
    submit = pools.ThreadPoolExecutor.submit.__code__
    return are_pools_closed() and any(frame.f_code is submit for frame, _ in traceback.walk_tb(error.__traceback__))


@contextmanager
def finished_at_exit(
    stop: Callable[[], None], leave: Callable[[], None], grace_s: float, *, needs_threads: bool
) -> Iterator[None]:
    """If Python exits during the block, call `stop` and delay the exit until the block ends.

    If the main thread has failed, also call `leave`, and wait little longer than `grace_s`: a handler may depend on it.
    A service that needs no threads outlives the main thread if another thread keeps the program running.
    """
    serving = _Serving(stop, leave, grace_s, needs_threads, asyncio.get_running_loop(), os.getpid())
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
    continues = any((not one.daemon or one in _no_daemons) and one not in _queues for one in others)
    ending = [one for one in _serving.copy() if one.pid == os.getpid() and (one.needs_threads or not continues)]
    has_failed = _has_failed()
    until_s = math.inf
    for one in ending:
        one.stop()
        if has_failed:
            one.leave()
    if has_failed and ending:
        until_s = _failed_at_s() + max(one.grace_s for one in ending)
    _wait(lambda: any(one in _serving and one.loop.is_running() for one in ending), until_s + _LEAVE_S)
    idle_until_s = time.monotonic() + _IDLE_ENDS_S
    for thread, wait in list(_closed.items()):
        del _closed[thread]
        _join(thread, wait, idle_until_s)
        if thread.is_alive():
            event(_LOG, logging.ERROR, "the program exits, and abandons a handler's thread", command=wait.command)
            _queues.pop(thread, None)
    if time.monotonic() >= until_s:  # a handler may also hang in `asyncio.to_thread`
        for thread in [one for one in list(_queues) if one.daemon]:
            _queues.pop(thread, None)


def _has_failed() -> bool:
    return isinstance(getattr(sys, "last_value", None), Exception)


def _join(thread: threading.Thread, wait: _Wait, idle_until_s: float) -> None:
    """Wait for a handler's thread, and log that wait if the thread outlasts the monotonic time `idle_until_s`."""

    def is_awaited() -> bool:
        return thread.is_alive() and not (_has_failed() and time.monotonic() >= wait.failed_until_s)

    _wait(thread.is_alive, idle_until_s)
    if is_awaited() and time.monotonic() < wait.until_s:
        event(_LOG, logging.WARNING, "the stop waits for the thread of an interrupted handler", command=wait.command)
        _wait(is_awaited, wait.until_s)


@cache
def _failed_at_s() -> float:
    """Return the time of the first call. `_finish` runs several times, and must not wait again."""
    return time.monotonic()


def _wait(is_busy: Callable[[], bool], until_s: float) -> None:
    while is_busy() and time.monotonic() < until_s:
        time.sleep(_POLL_S)  # unlike a lock, this lets greenlets run even if threads are not patched
