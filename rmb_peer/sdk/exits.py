"""Protection of a service against `sys.exit()` in asyncio tasks that user code starts while processing a request.

asyncio propagates `SystemExit` from any task out of the event loop, bypassing the code that awaits the task. `gather`,
`wait_for` and task groups all start tasks. A task factory therefore makes the tasks of a request raise an ordinary
exception instead. Other tasks are unaffected.
"""

import asyncio
from collections.abc import Awaitable, Coroutine
from contextvars import ContextVar
from typing import Any, TypeVar

from rmb_peer.sdk.child_signals import can_ctrl_c_raise

T = TypeVar("T")

_IN_HANDLER = ContextVar("rmb_in_handler", default=False)


class TaskExited(RuntimeError):
    """Raised instead of `SystemExit` when a task started by a service's request handler calls `sys.exit()`."""


async def containing_exits(handling: Awaitable[T]) -> T:
    """Await `handling`, a service's processing of one request, and return its result.

    If a task that it starts, directly or not, calls `sys.exit()`, that task raises `TaskExited` instead of
    `SystemExit`, so the service keeps running.
    """
    loop = asyncio.get_running_loop()
    if not isinstance(factory := loop.get_task_factory(), _TaskFactory):
        loop.set_task_factory(_TaskFactory(factory))
    _IN_HANDLER.set(True)
    try:
        return await handling
    finally:
        _IN_HANDLER.set(False)  # `reset` would fail when an abandoned task is garbage-collected


class _TaskFactory:
    """An asyncio task factory that turns `SystemExit` into `TaskExited` in tasks started by a request handler.

    The event loop's previous task factory, if any, still creates the tasks.
    """

    def __init__(self, inner: Any) -> None:
        self._inner = inner or (lambda loop, work, **options: asyncio.Task(work, loop=loop, **options))

    def __call__(self, loop: asyncio.AbstractEventLoop, work: Any, /, **options: Any) -> Any:
        if not (_IN_HANDLER.get() and asyncio.iscoroutine(work)):
            return self._inner(loop, work, **options)
        task = self._inner(loop, _without_exit(work), **options)
        task.add_done_callback(lambda _: work.close())  # avoids "never awaited" if cancelled before it starts
        return task


async def _without_exit(work: Coroutine[Any, Any, T]) -> T:
    try:
        return await work
    except SystemExit as error:
        raise TaskExited(f"a task of a handler called sys.exit({error.code!r})") from error
    except KeyboardInterrupt as error:  # asyncio propagates it in the same way
        if can_ctrl_c_raise():
            raise
        raise RuntimeError("a task of a handler was interrupted") from error
