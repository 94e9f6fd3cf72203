"""Waits for the threads of a handler that has timed out, so that its retry never runs beside them."""

import asyncio
from collections.abc import Callable, Collection
from concurrent.futures import Future
from contextvars import ContextVar
from typing import Any

_EXECUTOR_CALLS: ContextVar[set[asyncio.Future[Any]]] = ContextVar("rmb_executor_calls")


async def result_despite_timeout(thread: Future[object], limit: asyncio.Timeout, interrupted: list[bool]) -> object:
    """Return the result of a synchronous handler. The end of `limit` only asks it to stop, through `interrupted`."""
    try:
        return await asyncio.wrap_future(thread)
    except asyncio.CancelledError:
        task = asyncio.current_task()
        is_only_timeout = limit.expired() and task is not None and task.cancelling() == 1
        if not is_only_timeout:
            raise
    interrupted.append(True)
    return await asyncio.wrap_future(thread)


def follow_executor_calls() -> Collection[asyncio.Future[Any]]:
    """Return a collection that always has the unfinished `run_in_executor` calls of this task and its later children.

    `asyncio.to_thread` and Django's async queries make such calls. Their threads outlast a cancellation, and asyncio
    has no hook for them, so this wraps the event loop's method. Other tasks are unaffected.
    """
    loop: Any = asyncio.get_running_loop()
    if not isinstance(loop.run_in_executor, _RunInExecutor):
        loop.run_in_executor = _RunInExecutor(loop.run_in_executor)
    calls: set[asyncio.Future[Any]] = set()
    _EXECUTOR_CALLS.set(calls)
    return calls


async def wait_for_threads(thread: Future[Any] | None, executor_calls: Collection[asyncio.Future[Any]]) -> None:
    """Wait until a handler's own thread and its calls in executors have ended, with any outcome."""
    own = [] if thread is None else [asyncio.wrap_future(thread)]
    await asyncio.gather(*own, *executor_calls, return_exceptions=True)


class _RunInExecutor:
    """An event loop's `run_in_executor` that records the calls of followed tasks."""

    def __init__(self, inner: Callable[..., asyncio.Future[Any]]) -> None:
        self._inner = inner

    def __call__(self, *arguments: Any, **options: Any) -> asyncio.Future[Any]:
        call = self._inner(*arguments, **options)
        calls = _EXECUTOR_CALLS.get(None)
        if calls is None:
            return call
        calls.add(call)
        call.add_done_callback(calls.discard)
        return asyncio.shield(call)  # a cancelled future would hide the end of its thread
