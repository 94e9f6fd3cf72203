"""Objects give way to messages when processors are short.

The sign is how long the thread that carries messages waits for a processor, beside how long it runs: by that much a
message takes longer. Without messages, or with processors to spare, nothing is held back.
"""

import asyncio
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import NamedTuple

from rmb_peer.bridges.objects.rate_limit import Pace

LOOK_EVERY_S = 0.25
LIVE_S = 2.0
"""So long after a message more are expected."""

WAITING_MAX = 1.5
"""Seconds of waiting for each second of running. Measured: the mean then stays near 1, at full speed it is 3."""

BYTES_PER_S_MIN = 10 * 1024 * 1024
"""Objects come in any case, also when others keep the machine busy."""

UP, DOWN = 1.2, 0.7


class Sample(NamedTuple):
    """Sums since the start, at one time."""

    at_s: float
    running_ns: int
    waiting_ns: int
    passed_bytes: int


def next_rate(bytes_per_s: float, before: Sample, now: Sample) -> float:
    """The limit while messages cross, after this one; 0 is none."""
    passed_per_s = (now.passed_bytes - before.passed_bytes) / (now.at_s - before.at_s)
    if now.waiting_ns - before.waiting_ns > WAITING_MAX * (now.running_ns - before.running_ns):
        return max(BYTES_PER_S_MIN, DOWN * min(passed_per_s, bytes_per_s or inf))
    return UP * bytes_per_s if bytes_per_s < 4 * max(passed_per_s, BYTES_PER_S_MIN) else 0.0


class GivingWay(Pace):
    """The pace of all contents that a bridge hashes, sends and fetches."""

    def __init__(self, messages: Callable[[], int]) -> None:
        """`messages` is a number that changes when the bridge has carried some."""
        super().__init__()
        self._messages = messages
        self._seen, self._live_until_s = messages(), -inf
        self._passed_bytes = 0
        self._last = Sample(-inf, 0, 0, 0)

    async def take(self, count: int) -> None:
        """See `Pace`."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._last.at_s + LOOK_EVERY_S:
            self.look(Sample(now_s, *_thread_times_ns(), self._passed_bytes))
        await super().take(count)
        self._passed_bytes += count

    def look(self, now: Sample) -> None:
        """Set the limit anew."""
        before, self._last = self._last, now
        if (seen := self._messages()) != self._seen:
            self._seen, self._live_until_s = seen, before.at_s + LIVE_S
        self.bytes_per_s = next_rate(self.bytes_per_s, before, now) if now.at_s < self._live_until_s else 0.0


def _thread_times_ns() -> tuple[int, int]:
    """Running and waiting; only Linux tells."""
    try:
        running, waiting, _ = Path("/proc/thread-self/schedstat").read_bytes().split()
    except OSError:
        return 0, 0
    return int(running), int(waiting)
