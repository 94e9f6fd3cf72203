"""Keeps `sys.exit()` in a task that a handler has started from ending the service.

asyncio hands `SystemExit` of any task to whoever runs the event loop, past whoever waits for that task. And `gather`,
`wait_for` and task groups all start tasks. So the loop gets a task factory, which leaves all other tasks alone.
"""

import asyncio
from collections.abc import Awaitable, Coroutine
from contextvars import ContextVar
from typing import Any, TypeVar

T = TypeVar("T")

_IN_HANDLER = ContextVar("rmb_in_handler", default=False)


class TaskExited(RuntimeError):
    """A task of a handler called `sys.exit()`."""


async def containing_exits(handling: Awaitable[T]) -> T:
    """Run a handler. Its tasks, and theirs, raise `TaskExited` in place of `SystemExit`."""
    loop = asyncio.get_running_loop()
    if not isinstance(factory := loop.get_task_factory(), _TaskFactory):
        loop.set_task_factory(_TaskFactory(factory))
    _IN_HANDLER.set(True)
    try:
        return await handling
    finally:
        _IN_HANDLER.set(False)  # `reset` fails when a forgotten task is collected


class _TaskFactory:
    """In front of the program's own, if it has one."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner or (lambda loop, work, **options: asyncio.Task(work, loop=loop, **options))

    def __call__(self, loop: asyncio.AbstractEventLoop, work: Any, /, **options: Any) -> Any:
        if not (_IN_HANDLER.get() and asyncio.iscoroutine(work)):
            return self._inner(loop, work, **options)
        task = self._inner(loop, _without_exit(work), **options)
        task.add_done_callback(lambda _: work.close())  # cancelled before its first step, it was "never awaited"
        return task


async def _without_exit(work: Coroutine[Any, Any, T]) -> T:
    try:
        return await work
    except SystemExit as error:
        raise TaskExited(f"a task of a handler called sys.exit({error.code!r})") from error
