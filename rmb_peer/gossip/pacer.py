"""Does work at once while there is little of it, and at intervals while it keeps coming, so that it forms batches."""

import asyncio
from collections.abc import Callable

BURST = 4
"""Calls without a pause after a quiet time: a join, or a few lines that somebody types."""


class Pacer:
    """A token bucket in front of a function."""

    def __init__(self, pause_s: float, work: Callable[[], None]) -> None:
        """In the long run `work` is called once in `pause_s` at most; that may be changed."""
        self.pause_s, self._work = pause_s, work
        self._loop = asyncio.get_running_loop()
        self._next_s = float("-inf")
        self._planned = False

    def soon(self) -> None:
        """Have the work done, after this turn of the event loop at the earliest."""
        if self._planned:
            return
        self._planned = True
        now_s = self._loop.time()
        self._next_s = max(self._next_s, now_s - BURST * self.pause_s) + self.pause_s
        self._loop.call_later(max(0.0, self._next_s - now_s), self._run)

    def _run(self) -> None:
        self._planned = False
        self._work()
