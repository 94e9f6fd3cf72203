"""A Prometheus latency histogram that is cheap enough to update for every message.

Times are whole milliseconds, as in Redis stream ids.
"""

from bisect import bisect_left
from collections.abc import Iterator

from rmb_peer.monitoring.prometheus import Labels, sample

BOUNDS_MS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 10_000, 30_000, 60_000, 600_000, 3_600_000)
"""Upper bounds, in milliseconds, of the buckets of a latency histogram.

The steps are small at the latencies of live delivery, and large at those of clients that were offline.
"""


class Histogram:
    """Histogram of latencies in milliseconds.

    Attributes:
        counts: the non-cumulative count per bucket; the last counts values above all bounds.
        sum_ms: the sum of all values.
    """

    __slots__ = ("counts", "sum_ms")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_MS) + 1)
        self.sum_ms = 0

    def add(self, value_ms: int) -> None:
        """Record one latency; a negative value, caused by clock skew, counts as 0."""
        if value_ms > 0:
            self.counts[bisect_left(BOUNDS_MS, value_ms)] += 1
            self.sum_ms += value_ms
        else:
            self.counts[0] += 1

    def lines(self, name: str, labels: Labels) -> Iterator[str]:
        """Yield the histogram's samples in the Prometheus text format."""
        total = 0
        for bound_ms, count in zip(BOUNDS_MS, self.counts, strict=False):
            total += count
            yield sample(f"{name}_bucket", {**labels, "le": f"{bound_ms / 1000:g}"}, total)
        total += self.counts[-1]
        yield sample(f"{name}_bucket", {**labels, "le": "+Inf"}, total)
        yield sample(f"{name}_sum", labels, self.sum_ms / 1000)
        yield sample(f"{name}_count", labels, total)
