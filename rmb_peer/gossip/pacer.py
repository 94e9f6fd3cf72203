"""Scheduler that runs a function immediately under light load and at intervals under heavy load, to form batches."""

import asyncio
from collections.abc import Callable

BURST = 4
"""Number of calls that the rate limiter `Pacer` allows without delay after an idle period.

That is enough to send the messages for joining a topic, or a few lines that a user types, without delay.
"""


class Pacer:
    """A token bucket that limits how often a function is called."""

    def __init__(self, pause_s: float, work: Callable[[], None]) -> None:
        """Set up a rate limiter that calls the function `work` on request, on average at most once per `pause_s`
        seconds.

        The attribute `pause_s` may be changed later.
        """
        self.pause_s = pause_s
        self._work = work
        self._loop = asyncio.get_running_loop()
        self._next_s = float("-inf")
        self._planned = False

    def soon(self) -> None:
        """Schedule a call of the rate-limited function for as soon as the limit allows, unless a call is already
        scheduled.

        The function runs in a later iteration of the event loop, never immediately.
        """
        if self._planned:
            return
        self._planned = True
        now_s = self._loop.time()
        self._next_s = max(self._next_s, now_s - BURST * self.pause_s) + self.pause_s
        self._loop.call_later(max(0.0, self._next_s - now_s), self._run)

    def _run(self) -> None:
        self._planned = False
        self._work()
