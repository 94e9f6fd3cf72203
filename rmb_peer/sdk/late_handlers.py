"""Watches handlers that outlast their signal: a cancellation, deadline or timeout (docs/reference/leases.md)."""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Protocol

from rmb_peer.queues import keys
from rmb_peer.queues.leasing.worker_reports import LATE_HANDLERS
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.exceptions import suppress_away
from rmb_peer.store.full import Call

STOP_GRACE_S_DEFAULT = 25.0
"""Seconds for which a stop waits for a handler that has timed out. Kubernetes kills a process after 30."""

ROUNDING_S = 1
"""Seconds for which a caller may wait beyond a request's `ends_at_s`, because its gateway rounds the time down."""

CLEANUP_S = 1.0
"""Seconds in which a cancelled async handler is expected to end."""

_LOG = get_logger("serve")


class _Request(Protocol):
    @property
    def uid(self) -> str: ...

    @property
    def stream(self) -> bool: ...

    @property
    def should_stop(self) -> bool: ...

    @property
    def _interrupted(self) -> list[bool]: ...


class HandlerWatch:
    """Decides how long one slot waits for its handler. Call `check` several times a second.

    Attributes:
        pace: awaited before an async handler starts.
        uid: the id of the latest handler's request.
        stopped_at_s: the monotonic time at which the slot was told to stop.
        is_leaving: whether the program has failed, so that an abandoned request is left for its next run.
        has_thread: whether the slot waits for the thread of a request that has ended.
        has_key: whether the request is a one-way message with a key, whose next version waits for this handler.
        threads: the work that the handler of such a message has left behind in threads.
        needs_timeout: whether only the handler's own timeout starts a stop's grace. Otherwise any signal does.
    """

    def __init__(self, command: str, grace_s: float, pace: Callable[[], Awaitable[None]]) -> None:
        self.command = command
        self.pace = pace
        self.uid = ""
        self.stopped_at_s = math.inf
        self.is_leaving = False
        self.has_thread = False
        self.has_key = False
        self.threads: list[asyncio.Future[Any]] = []
        self.needs_timeout = False
        self._grace_s = grace_s
        self._timeout_at_s = math.inf
        self._signal_at_s = math.inf
        self._answer_at_s = math.inf
        self._running: tuple[_Request, asyncio.Timeout] | None = None
        self._keeps_request = False
        self._release: Callable[[], None] | None = None

    @property
    def grace_ends_s(self) -> float:
        """The monotonic time at which the handler is abandoned; infinite until the grace of a stop has begun."""
        began_s = self._timeout_at_s if self.needs_timeout else self._signal_at_s
        return max(self.stopped_at_s, began_s) + self._grace_s

    def begin(self, *, has_key: bool = False) -> None:
        """Forget the last handler's signal, timeout and threads."""
        self.has_key = has_key
        self.threads = []
        self._signal_at_s = math.inf
        self._timeout_at_s = math.inf

    def follow(self, request: _Request, limit: asyncio.Timeout, *, keeps_request: bool = False) -> None:
        """Watch the deadline and the timeout of a handler that starts now.

        With `keeps_request`, its timeout does not end `wait`.
        """
        self._keeps_request = keeps_request or request.stream  # a generator has longer for its cleanup
        self._running = request, limit
        self.uid = request.uid

    def signal(self) -> None:
        """Note that the handler should stop."""
        self._signal_at_s = min(self._signal_at_s, time.monotonic())

    def interrupt(self) -> None:
        """Make the request `cancelled`, even if its handler swallows `CancelledError`."""
        if self._running is not None:
            self._running[0]._interrupted.append(True)

    def check(self) -> None:
        """End `wait` if the handler ignores its timeout, or a stop's grace has passed."""
        if self._release is None:
            return
        now_s = time.monotonic()
        if self._running is not None:
            request, limit = self._running
            if request.should_stop or limit.expired():
                self.signal()
            if limit.expired() and self._timeout_at_s == math.inf:
                self._timeout_at_s = now_s
                if not self._keeps_request:
                    self._answer_at_s = now_s + CLEANUP_S
                elif not request.stream:  # a stream that ended now would look complete
                    self.interrupt()
        if self.is_leaving:
            self.signal()
        if now_s >= min(self._answer_at_s, self.grace_ends_s):
            self.interrupt()
            self._release()

    def follow_thread(self) -> None:
        """Note that the slot waits for the thread of a request that has ended."""
        if time.monotonic() < self.grace_ends_s:
            text = "an interrupted handler is still running; its worker waits"
            event(_LOG, logging.WARNING, text, command=self.command)
        self.signal()
        self._timeout_at_s = time.monotonic()  # after a cancellation, `Command.timeouts_end_s` prolongs the grace
        self.has_thread = True

    def unfinished_threads(self) -> list[asyncio.Future[Any]]:
        """Return those of `threads` that still run."""
        return [thread for thread in self.threads if not thread.done()]

    async def wait_for_threads(self) -> None:
        """Wait until `threads` have ended, at most until a stop's grace has passed."""
        self.follow_thread()
        ended = asyncio.gather(*self.threads, return_exceptions=True)
        waiting = asyncio.create_task(asyncio.wait([ended]))
        try:
            await self.wait(waiting)
        finally:
            waiting.cancel()
            self.has_thread = False

    def is_late(self) -> bool:
        """Return whether the handler has outlasted its signal for long enough to be reported."""
        is_running = self._release is not None or self.has_thread
        return is_running and time.monotonic() - self._signal_at_s >= keys.LATE_S

    async def wait(self, task: asyncio.Task[Any]) -> None:
        """Wait until the handler's task ends, or `check` ends the wait. A cancellation passes on to the task."""
        released = asyncio.get_running_loop().create_future()

        def release(*_: object) -> None:
            if not released.done():
                released.set_result(None)

        self._release = release
        task.add_done_callback(release)
        try:
            await released
        except asyncio.CancelledError:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            raise
        finally:
            self._release = self._running = None
            self._answer_at_s = math.inf

    async def wait_or_abandon(self, task: asyncio.Task[Any]) -> None:
        """Wait for a handler whose result is no longer wanted, at most until a stop's grace has passed."""
        if time.monotonic() < self.grace_ends_s:
            event(_LOG, logging.WARNING, "a handler ignores its cancellation; its worker waits", command=self.command)
            await self.wait(task)
        if task.done():
            return
        event(_LOG, logging.ERROR, "abandoned a handler after the stop grace", command=self.command)
        task.cancel()
        await asyncio.wait([task], timeout=CLEANUP_S)
        if not task.done():
            asyncio.tasks._unregister_task(task)  # or `asyncio.run` would wait for it


async def report_late_handlers(watches: Sequence[HandlerWatch], call: Call) -> None:
    """Tell the gateway's status which commands have late handlers, until cancelled."""
    while True:
        await asyncio.sleep(keys.LATE_KEPT_S / 4)
        with suppress_away():  # the heartbeat reports failures of Redis
            for command in {watch.command for watch in watches if watch.is_late()}:
                await LATE_HANDLERS.record(call, command)
