"""Lets the tasks of each caller pass one point in the order in which they have entered."""

import asyncio

from rmb_peer.runtime.concurrency.tasks import is_set_within

WAIT_S_MAX = 1.0
"""Seconds after which a task that is ready overtakes earlier ones, whose clients may have gone."""


class Turn:
    """A place in a caller's queue. `leave` must be called in every case."""

    def __init__(self, queues: "dict[int, dict[Turn, None]]", twin: int) -> None:
        self._queues = queues
        self._twin = twin
        self._is_first = asyncio.Event()
        if twin not in queues:
            self._is_first.set()
        queues.setdefault(twin, {})[self] = None

    async def wait(self) -> None:
        """Wait until the earlier ones have left."""
        if not self._is_first.is_set():
            await is_set_within(self._is_first, WAIT_S_MAX)
        while not self._is_first.is_set():
            next(iter(self._queues[self._twin])).leave()

    def leave(self) -> None:
        """Let the next one pass. Idempotent."""
        queue = self._queues.get(self._twin, {})
        queue.pop(self, None)
        if queue:
            next(iter(queue))._is_first.set()
        else:
            self._queues.pop(self._twin, None)
