"""The size of a transfer's window, which follows the link so that other messages do not wait long behind it. No I/O."""

import math

BYTES_MIN = 32 * 1024
"""The first and smallest window: two seconds at 128 kbit/s."""

QUEUE_S = 2.0
"""Seconds of data that may wait for the link, beyond one round trip."""


class WindowSize:
    """The number of unacknowledged bytes from which no further batch is sent."""

    def __init__(self, bytes_max: int) -> None:
        self.size_bytes = BYTES_MIN
        self._bytes_max = bytes_max
        self._round_trip_s = math.inf

    def acknowledged(self, in_flight_bytes: int, delay_s: float) -> None:
        """Adapt to a batch that took `delay_s`. `in_flight_bytes` were unacknowledged when it left, its own too."""
        self._round_trip_s = min(self._round_trip_s, delay_s)
        fitting = in_flight_bytes * (self._round_trip_s + QUEUE_S) / max(delay_s, 1e-6)
        self.size_bytes = int(min(max(fitting, BYTES_MIN), self._bytes_max))
