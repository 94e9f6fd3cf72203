"""Memory budget that limits the bytes held at a time by all readers of one NATS connection.

Bytes are charged to the task that read them. The charge ends when that task reads again, closes its reader or ends. So
the bytes still count while a response is signed and passed to the transport.

A transport with a send queue reports the queue's size through `UNSENT_BYTES`. While the queue is long, the tasks that
respond through it read nothing.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

BUDGET_BYTES = 8 * 1024 * 1024
"""Maximum bytes of messages that all stream readers of one NATS connection may hold in memory at once.

The limit is small for two reasons. A response is copied several times before it is sent. Also, a NATS server
disconnects a client that has 64 MiB of data pending.
"""

HOLD_S_MAX = 5.0
"""Time after which a task's memory reservation is released anyway, so that a stalled peer cannot block others."""

UNSENT_BYTES: ContextVar[Callable[[], int] | None] = ContextVar("unsent_bytes", default=None)
"""Callback that returns how many bytes are queued for sending on the link that will carry this task's response.

While that queue is long, the task reads no more messages from NATS.
"""

_POLL_S = 0.01


class Budget:
    """A FIFO semaphore that counts bytes of memory, with one reservation per asyncio task.

    A task that asks for more than the total gets the whole budget.

    Attributes:
        cursors, peekers: the open readers of each kind. The more there are, the less each may use while it waits.
    """

    def __init__(self, total_bytes: int = BUDGET_BYTES) -> None:
        self._total_bytes = self._free_bytes = total_bytes
        self._held: dict[asyncio.Task[Any], int] = {}
        self._timers: dict[asyncio.Task[Any], asyncio.TimerHandle] = {}
        self._waiting: deque[tuple[asyncio.Task[Any], int, asyncio.Future[None]]] = deque()
        self._queueing = asyncio.Lock()
        self.cursors = set[object]()
        self.peekers = set[object]()

    async def reserve(self, size_bytes: int) -> None:
        """Reserve `size_bytes` for the current task from the memory limit shared by a NATS connection's readers.

        The task's earlier reservation is released first. Wait until enough bytes are free.
        """
        task = _current_task()
        unsent_bytes = UNSENT_BYTES.get()
        self._release(task)
        if unsent_bytes is None:
            await self._acquire(task, size_bytes)
            return
        if not self._queueing.locked():  # the lock lets only one task pass in each turn of the event loop
            await self._acquire(task, size_bytes)
            if unsent_bytes() < self._total_bytes:
                return
            self._release(task)
        async with self._queueing:
            while True:
                if unsent_bytes() < self._total_bytes:
                    await self._acquire(task, size_bytes)
                    if unsent_bytes() < self._total_bytes:
                        return
                    self._release(task)
                await asyncio.sleep(_POLL_S)

    async def _acquire(self, task: "asyncio.Task[Any]", size_bytes: int) -> None:
        granted = asyncio.get_running_loop().create_future()
        self._waiting.append((task, min(size_bytes, self._total_bytes), granted))
        self._grant()
        try:
            await granted
        except asyncio.CancelledError:
            self._release(task)
            raise

    def keep(self, size_bytes: int) -> None:
        """Shrink the current task's share of the memory budget to `size_bytes`, the size of what it has read."""
        task = _current_task()
        if not size_bytes:
            self._release(task)
        elif task in self._held and task not in self._timers:
            unused_bytes = max(0, self._held[task] - size_bytes)
            self._held[task] -= unused_bytes
            self._free_bytes += unused_bytes
            self._timers[task] = asyncio.get_running_loop().call_later(HOLD_S_MAX, self._release, task)
            self._grant()

    def release(self) -> None:
        """Return the bytes that the current task has reserved to the shared memory budget."""
        self._release(_current_task())

    def _release(self, task: "asyncio.Task[Any]") -> None:
        self._free_bytes += self._held.pop(task, 0)
        task.remove_done_callback(self._release)
        if timer := self._timers.pop(task, None):
            timer.cancel()
        self._grant()

    def _grant(self) -> None:
        while self._waiting:
            task, size_bytes, granted = self._waiting[0]
            if not granted.cancelled():
                if size_bytes > self._free_bytes:
                    return
                self._free_bytes -= size_bytes
                self._held[task] = size_bytes
                task.add_done_callback(self._release)
                granted.set_result(None)
            self._waiting.popleft()


def _current_task() -> "asyncio.Task[Any]":
    task = asyncio.current_task()
    assert task is not None
    return task
