"""Slows down S3 object transfers when they take CPU time that NATS messages need.

It watches the thread that handles messages, and divides its time waiting for a CPU by its time running. A high ratio
means that messages are delayed. Transfers are not slowed if there are no messages, or if the CPU is idle.
"""

import asyncio
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import NamedTuple

from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter

LOOK_EVERY_S = 0.25
LIVE_S = 2.0
"""Seconds after the last replicated NATS message during which S3 transfers may still be slowed to leave CPU for
messages.
"""

WAITING_MAX = 1.5
"""Ratio of a thread's time waiting for a CPU to its time running, above which S3 object transfers are slowed down.

Measured: with this threshold the mean ratio stays near 1; without throttling it is 3.
"""

BYTES_PER_S_MIN = 10 * 1024 * 1024
"""Lowest throttled rate, so that objects are still transferred when other processes keep the machine busy."""

UP = 1.2
DOWN = 0.7


class Sample(NamedTuple):
    """One measurement of CPU use and traffic, from which the rate limit for S3 transfers is computed.

    It holds three running totals: the measuring thread's time on a CPU, its time waiting for a CPU, and the bytes
    transferred.
    """

    at_s: float
    running_ns: int
    waiting_ns: int
    passed_bytes: int


def next_rate(bytes_per_s: float, before: Sample, now: Sample) -> float:
    """Return the new rate limit for S3 transfers in bytes per second, given the current limit; 0 means unlimited.

    The limit falls if the thread that handles NATS messages waited too long for a CPU. Otherwise it rises or is lifted.
    The wait is measured between the samples `before` and `now`.
    """
    passed_per_s = (now.passed_bytes - before.passed_bytes) / (now.at_s - before.at_s)
    if now.waiting_ns - before.waiting_ns > WAITING_MAX * (now.running_ns - before.running_ns):
        return max(BYTES_PER_S_MIN, DOWN * min(passed_per_s, bytes_per_s or inf))
    return UP * bytes_per_s if bytes_per_s < 4 * max(passed_per_s, BYTES_PER_S_MIN) else 0.0


class AdaptiveThrottle(ByteRateLimiter):
    """Rate limiter that slows a bridge's S3 hashing and transfers when they compete with NATS messages for the CPU."""

    def __init__(self, messages: Callable[[], int]) -> None:
        """Create the throttle.

        `messages` returns the number of messages bridged so far, which reveals message traffic.
        """
        super().__init__()
        self._messages = messages
        self._seen = messages()
        self._live_until_s = -inf
        self._passed_bytes = 0
        self._last = Sample(-inf, 0, 0, 0)

    async def take(self, count: int) -> None:
        """Wait until the rate limit allows `count` more bytes.

        First adjust the limit to the CPU load, at most once every `LOOK_EVERY_S` seconds.
        """
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._last.at_s + LOOK_EVERY_S:
            self.look(Sample(now_s, *_thread_times_ns(), self._passed_bytes))
        await super().take(count)
        self._passed_bytes += count

    def look(self, now: Sample) -> None:
        """Recompute the rate limit for S3 transfers from `now`, a new reading of CPU times and bytes transferred.

        Remove the limit if no NATS messages have been replicated recently.
        """
        before, self._last = self._last, now
        if (seen := self._messages()) != self._seen:
            self._seen = seen
            self._live_until_s = before.at_s + LIVE_S
        self.bytes_per_s = next_rate(self.bytes_per_s, before, now) if now.at_s < self._live_until_s else 0.0


def _thread_times_ns() -> tuple[int, int]:
    """Return this thread's CPU run time and run-queue wait time; zeros on systems other than Linux."""
    try:
        running, waiting, _ = Path("/proc/thread-self/schedstat").read_bytes().split()
    except OSError:
        return 0, 0
    return int(running), int(waiting)
