"""Limiting and measuring of byte rates."""

import asyncio
from collections import deque


class ByteRateLimiter:
    """A rate limiter in bytes per second, shared by all its callers."""

    def __init__(self, bytes_per_s: float = 0.0, within: "ByteRateLimiter | None" = None) -> None:
        """Limit the rate to `bytes_per_s` (0 means unlimited), and also apply the parent limiter `within`."""
        self._within = within
        self.bytes_per_s = bytes_per_s
        self._free_at_s = 0.0

    async def take(self, count: int) -> None:
        """Wait until the rate limit allows `count` bytes."""
        if self._within is not None:
            await self._within.take(count)
        if not self.bytes_per_s:
            return
        now_s = asyncio.get_running_loop().time()
        begin_s = max(now_s, self._free_at_s)
        self._free_at_s = begin_s + count / self.bytes_per_s
        await asyncio.sleep(begin_s - now_s)


class Rate:
    """A meter of bytes per second over a sliding window of `WINDOW_S` seconds."""

    WINDOW_S = 10.0

    def __init__(self) -> None:
        self._steps: deque[tuple[float, int]] = deque()

    def add(self, now_s: float, count: int) -> None:
        """Record that `count` bytes were transferred at `now_s`."""
        self._steps.append((now_s, count))
        self._forget(now_s)

    def per_s(self, now_s: float) -> float:
        """Return the average bytes per second in the window that ends at `now_s`."""
        self._forget(now_s)
        if not self._steps:
            return 0.0
        return sum(count for _, count in self._steps) / max(1.0, now_s - self._steps[0][0])

    def _forget(self, now_s: float) -> None:
        while self._steps and self._steps[0][0] < now_s - self.WINDOW_S:
            self._steps.popleft()
