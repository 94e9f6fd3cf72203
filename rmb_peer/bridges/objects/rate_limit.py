"""How fast bytes flow: kept below a rate, and measured."""

import asyncio
from collections import deque


class Pace:
    """So many bytes per second, for all who take from it together."""

    def __init__(self, bytes_per_s: float = 0.0, within: "Pace | None" = None) -> None:
        """No limit by default. What passes is taken from `within`, too."""
        self._within = within
        self.bytes_per_s = bytes_per_s
        self._free_at_s = 0.0

    async def take(self, count: int) -> None:
        """Wait until so many bytes may pass."""
        if self._within is not None:
            await self._within.take(count)
        if not self.bytes_per_s:
            return
        now_s = asyncio.get_running_loop().time()
        begin_s = max(now_s, self._free_at_s)
        self._free_at_s = begin_s + count / self.bytes_per_s
        await asyncio.sleep(begin_s - now_s)


class Rate:
    """Bytes per second over the last seconds."""

    WINDOW_S = 10.0

    def __init__(self) -> None:
        """Begin with nothing."""
        self._steps: deque[tuple[float, int]] = deque()

    def add(self, now_s: float, count: int) -> None:
        """So many bytes have come."""
        self._steps.append((now_s, count))
        self._forget(now_s)

    def per_s(self, now_s: float) -> float:
        """The rate now."""
        self._forget(now_s)
        if not self._steps:
            return 0.0
        return sum(count for _, count in self._steps) / max(1.0, now_s - self._steps[0][0])

    def _forget(self, now_s: float) -> None:
        while self._steps and self._steps[0][0] < now_s - self.WINDOW_S:
            self._steps.popleft()
