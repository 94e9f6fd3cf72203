"""Reliable task cancellation, bounded waits, and a task group that can be stopped without an error."""

import asyncio
import sys
from collections.abc import AsyncIterator, Coroutine, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeVar

from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent

T = TypeVar("T")
F = TypeVar("F", bound="asyncio.Future[Any]")

AGAIN_S = 0.1
"""Seconds to wait for a cancelled task to end before cancelling it again. The value is an estimate."""


class TaskSet(set[F]):
    """The background tasks, or futures, that are not done yet. The event loop alone does not keep a task alive."""

    def keep(self, task: F) -> F:
        """Hold `task` until it is done, and return it."""
        self.add(task)
        task.add_done_callback(self.discard)
        return task


async def end_tasks(tasks: Iterable["asyncio.Task[Any]"]) -> None:
    """Cancel tasks, repeatedly if necessary, and wait until they have ended.

    A single cancellation can be lost: before Python 3.12, `asyncio.wait_for` swallows a cancellation that arrives just
    as the awaited operation completes.
    """
    left = {task for task in tasks if not task.done()}
    while left:
        for task in left:
            task.cancel()
        _, left = await asyncio.wait(left, timeout=AGAIN_S)


async def finish(work: Coroutine[Any, Any, None], grace_s: float, stop: asyncio.Event | None = None) -> None:
    """Await `work`. If the caller is cancelled, even repeatedly, the work still gets `grace_s` seconds to end.

    `stop` is set when these seconds begin.
    """
    task = asyncio.create_task(work)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        if stop is not None:
            stop.set()
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + grace_s
        while not task.done():
            if clock() >= deadline_s:
                task.cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.wait([task], timeout=AGAIN_S)
        if not task.cancelled():
            task.exception()  # the cancellation takes precedence
        raise
    task.result()


async def is_set_within(flag: asyncio.Event | SingleWaiterEvent, timeout_s: float | None) -> bool:
    """Wait until an event is set, or for `timeout_s` seconds; return whether it is set."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await flag.wait()
    return flag.is_set()


class Stopped(Exception):
    """An exception that code inside an `until_stopped()` block raises to cancel the block's tasks and exit normally."""


async def unless_stopped(step: Coroutine[Any, Any, T], stop: asyncio.Event) -> T:
    """Await a step that may block indefinitely, and cancel it when `stop` is set.

    Raises:
        Stopped: `stop` was set before the step finished.
    """
    step_task = asyncio.create_task(step)
    stopped = asyncio.create_task(stop.wait())
    try:
        await asyncio.wait({step_task, stopped}, return_when=asyncio.FIRST_COMPLETED)
        if not step_task.done():
            raise Stopped
        return step_task.result()
    finally:
        await end_tasks((step_task, stopped))
        await asyncio.gather(step_task, return_exceptions=True)  # an error of an abandoned step is not reported


async def in_own_task(work: Coroutine[Any, Any, T]) -> T:
    """Await `work` in a new task, which is cancelled if the caller is.

    Before Python 3.11.3, an expired `asyncio.timeout` raises `CancelledError` instead of `TimeoutError` in a task that
    has an earlier cancellation request. A new task has none.
    """
    return await asyncio.create_task(work)


def first_error(error: BaseException) -> BaseException:
    """Return the first error in a group, however deeply task groups have nested it. Any other error is its own."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


class TaskGroup(asyncio.TaskGroup):
    """An `asyncio.TaskGroup` after whose failure the parent task can continue.

    A group cancels its parent when a task fails. Before Python 3.13, it does not withdraw that request if the block has
    ended already. The parent then counts as being cancelled for ever; see `in_own_task` for one effect.
    """

    if sys.version_info < (3, 13):
        _parent_task: "asyncio.Task[Any]"
        _parent_cancel_requested: bool

        async def __aexit__(self, *exc_info: Any) -> None:
            is_withdrawn = self._parent_cancel_requested
            try:
                await super().__aexit__(*exc_info)
            finally:
                if self._parent_cancel_requested and not is_withdrawn:
                    self._parent_task.uncancel()


class _Tasks(TaskGroup):
    """An `asyncio.TaskGroup` whose tasks can all be cancelled without aborting the group.

    Creating a task during the cancellation therefore raises no error.
    """

    def __init__(self) -> None:
        super().__init__()
        self._running: TaskSet[asyncio.Task[Any]] = TaskSet()

    def create_task(self, coro: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:  # type: ignore[override]
        return self._running.keep(super().create_task(coro, **options))

    async def end_all(self) -> None:
        """Cancel all tasks, including those started during the cancellation."""
        while self._running:
            await end_tasks(self._running)
            await asyncio.sleep(0)  # let the done callbacks remove finished tasks from the set


@asynccontextmanager
async def until_stopped() -> AsyncIterator[asyncio.TaskGroup]:
    """Yield a task group. If the block raises `Stopped`, cancel all its tasks and exit without an error.

    The tasks are cancelled first, and only then does the group abort. The order matters because nested task groups are
    cancelled one loop iteration later and may still start tasks. An aborting group would reject those tasks with
    another error.
    """
    try:
        async with _Tasks() as tasks:
            try:
                yield tasks
            except Stopped:
                await tasks.end_all()
                raise
    except* Stopped:
        pass
