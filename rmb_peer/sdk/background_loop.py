"""An event loop in another thread, in which blocking code runs coroutines with a time limit."""

import asyncio
import atexit
import os
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.sdk import forks, green

T = TypeVar("T")

Post = Callable[[Callable[[], object]], None]
"""A function with which a coroutine has a callback run in the thread that waits for it."""

_Message = asyncio.Task[Any] | Callable[[], object]

CLEANUP_S_MAX = 3.0
"""Seconds that a blocking call may take beyond its timeout, to withdraw its request and explain the timeout."""

_SHARED = green.SharedLoop()
forks.watch(_SHARED)
atexit.register(_SHARED.halt)  # at import, so that the exit handlers of programs that use clients run before it
atexit.register(forks.notice)  # before `halt`, which must not wait for the loop of a parent


class Overdue(Exception):
    """A coroutine has not ended within its time limit, and was cancelled."""


class Stopped(Exception):
    """The loop was stopped before a coroutine ended."""


class BackgroundLoop:
    """The event loop of one blocking client. Under gevent or eventlet it is that of `green.SharedLoop`."""

    def __init__(self, close: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._close = close  # this also keeps the client's idle tasks from being destroyed at exit
        self._tasks: TaskSet[asyncio.Task[Any]] = TaskSet()
        self._lock = threading.RLock()  # reentrant, because a signal handler may make calls
        self._stopped = False
        self._pid = os.getpid()
        self._thread: threading.Thread | None = None
        if (library := green.patched_by()) is not None:
            self._loop = _SHARED.get(library)
        else:
            self._loop = asyncio.new_event_loop()
            self._thread = threading.Thread(target=self._run_loop, name="rmb-client", daemon=True)
            self._thread.start()

    @property
    def is_current(self) -> bool:
        """Whether this is the loop's own thread, which must not wait for the loop."""
        return threading.get_native_id() == (_SHARED.thread_id if self._thread is None else self._thread.native_id)

    def run(self, begin: Callable[[Post], Coroutine[Any, Any, T]], limit_s: float, *, last: bool = False) -> T:
        """Run the coroutine that `begin` returns, and return its result. An interruption such as Ctrl-C cancels it.

        Raises:
            Overdue: it has not ended after `limit_s` seconds.
            Stopped: a call with `last` has preceded or cancelled it.
        """
        end_s = time.monotonic() + limit_s
        started: list[asyncio.Task[T]] = []

        def start() -> None:
            started.append(task := self._loop.create_task(begin(messages.put)))
            self._tasks.keep(task)
            task.add_done_callback(messages.put)

        with self._queue() as messages:
            with self._lock:
                if self._stopped:
                    raise Stopped
                self._stopped = last
                self._loop.call_soon_threadsafe(start)
            try:
                while not isinstance(message := _next(messages, end_s), asyncio.Task):
                    message()
            except BaseException as error:
                with suppress(RuntimeError, Overdue):  # the loop has closed, or the cleanup takes too long
                    self._loop.call_soon_threadsafe(lambda: started[0].cancel())
                    end_s = min(end_s, time.monotonic() + CLEANUP_S_MAX)
                    while not isinstance(error, Overdue) and not isinstance(_next(messages, end_s), asyncio.Task):
                        pass
                raise
        if started[0].cancelled():
            raise Stopped
        return started[0].result()

    def stop(self, limit_s: float) -> None:
        """Cancel the coroutines of `run`, await `close()`, and end the thread. Return after at most `limit_s`."""

        async def end() -> None:
            others = self._tasks - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)
            await self._close()

        end_s = time.monotonic() + limit_s
        try:
            with suppress(Overdue):
                self.run(lambda _: end(), limit_s, last=True)
        finally:
            if self._thread is not None:
                self._loop.call_soon_threadsafe(self._loop.stop)
                self._thread.join(max(0.0, end_s - time.monotonic()))

    def abandon(self) -> None:
        """Have `close()` awaited and the thread ended, without waiting. The garbage collector may call this."""

        async def end() -> None:
            try:
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._close(), CLEANUP_S_MAX)
            finally:
                if self._thread is not None:
                    self._loop.stop()

        if not sys.is_finalizing() and os.getpid() == self._pid:
            self._loop.call_soon_threadsafe(lambda: self._tasks.keep(self._loop.create_task(end())))

    def _run_loop(self) -> None:
        with closing(self._loop) as loop:
            loop.run_forever()
            if left := asyncio.all_tasks(loop):
                loop.run_until_complete(end_tasks(left))

    @contextmanager
    def _queue(self) -> Iterator["SimpleQueue[_Message] | green.GreenQueue[_Message]"]:
        if (library := green.patched_by()) is None or self._stopped:
            yield SimpleQueue()
        else:
            with closing(green.GreenQueue[_Message](library, self._loop)) as messages:
                yield messages


def _next(messages: "SimpleQueue[_Message] | green.GreenQueue[_Message]", end_s: float) -> _Message:
    try:
        return messages.get(timeout=max(0.0, end_s - time.monotonic()))
    except Empty:
        raise Overdue from None
