"""How many bytes a stream may have in transit. Other messages wait behind them, longer if the link slows down."""

import math

BYTES_MIN = 32 * 1024
"""The first and lowest limit, which the streams to one caller share."""

GROWTH_MAX = 8
"""The largest factor by which a round trip raises the limit."""

QUEUE_ROUND_TRIPS = 1.5
QUEUE_S = 0.1
"""Together, the time for which a part may wait for the link. Below one round trip, the limit would oscillate."""

TRANSIT_S_MAX = 4.0
"""The most seconds of data in transit, at the acknowledged rate."""

MEASURE_EVERY_S = 10.0
MEASURE_EVERY_ROUND_TRIPS = 10
"""The longer of these is the interval at which a stream lets its parts drain, to measure the round trip again."""


class TransitLimit:
    """A limit that fills the link and keeps its queue short. No I/O.

    Attributes:
        size_bytes: the limit, unless the stream's share of `BYTES_MIN` is more.
    """

    def __init__(self) -> None:
        self.size_bytes = 0
        self._round_trip_s = math.inf
        self._measured_s = math.inf

    def is_stale(self, now_s: float) -> bool:
        """Return whether a part should travel alone. The route, or the queue that others cause, may have changed."""
        return now_s - self._measured_s > max(MEASURE_EVERY_S, MEASURE_EVERY_ROUND_TRIPS * self._round_trip_s)

    def acknowledged(self, in_transit_bytes: int, was_first: bool, sent_s: float, now_s: float) -> None:
        """Adapt to a part that left with `in_transit_bytes`, its own too. With `was_first`, no other was before it."""
        took_s = max(now_s - sent_s, 1e-6)
        if took_s < self._round_trip_s or (was_first and self.is_stale(sent_s)):
            self._round_trip_s = took_s
            self._measured_s = now_s
        allowed_s = QUEUE_ROUND_TRIPS * self._round_trip_s + QUEUE_S
        waited_s = max(took_s - self._round_trip_s, allowed_s / GROWTH_MAX)
        self.size_bytes = int(in_transit_bytes * min(allowed_s / waited_s, TRANSIT_S_MAX / took_s))
