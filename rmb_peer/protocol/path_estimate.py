"""Estimates the bandwidth and round-trip time of the path to one peer, and derives a window and a timeout from them.

The method is that of BBR: the bandwidth is the highest recent delivery rate, and the round trip is the lowest recent
one. Packet loss is not a signal, because the transports below retransmit on their own.
"""

from collections import deque
from typing import NamedTuple

WINDOW_GAIN = 2.5
"""Factor by which the window is larger than the path's bandwidth-delay product.

The excess lets the sender discover more bandwidth. It also allows for retransmissions by the underlying transport.
"""

QUEUE_S_MAX = 2.0
"""Limit on that excess, in seconds of data. At a relay without a scheduler, other messages wait behind it."""

# how long a rate sample counts
_RATE_ROUND_TRIPS = 10
_RATE_S_MIN = 2.0
_RTT_S = 10.0  # how long the lowest round trip counts


def window_s(rtt_s: float, slack_s: float) -> float:
    """Return how many seconds of data to keep in flight. `slack_s` covers the delays in the programs at both ends."""
    return min(WINDOW_GAIN * rtt_s, rtt_s + QUEUE_S_MAX) + slack_s


class Transfer(NamedTuple):
    """A transfer that is in flight to or from the peer: its size, its start time, and the path's state at that time."""

    size_bytes: int
    started_s: float
    delivered_bytes: int
    delivered_s: float
    queued_bytes: int


class PathEstimate:
    """The measured bandwidth and round trip of the path to one peer. Pass each transfer to `start` and `finish`.

    Attributes:
        in_flight_bytes: the size of the transfers that were started and are not finished or abandoned.
        rtt_s: the round trip without queueing delay; `None` before the first sample.
    """

    def __init__(
        self, window_bytes_min: int, window_bytes_max: int, *, slack_s: float = 0.0, idle_bytes: int | None = None
    ) -> None:
        """Start without measurements, at the least window.

        `slack_s` is as in `window_s`. A transfer behind less than `idle_bytes`, by default the least window, can show
        that the round trip has grown.
        """
        self._slack_s = slack_s
        self._idle_bytes = window_bytes_min if idle_bytes is None else idle_bytes
        self._window_bytes_min = window_bytes_min
        self._window_bytes_max = window_bytes_max
        self.in_flight_bytes = self._delivered_bytes = 0
        self.rtt_s: float | None = None
        self._rtt_at_s = self._delivered_s = self._latest_rtt_s = 0.0
        self._rates: deque[tuple[float, float]] = deque()  # times and falling rates: a sliding maximum

    def start(self, size_bytes: int, now_s: float) -> Transfer:
        """Record that `size_bytes` were sent to the peer, or requested from it."""
        if not self.in_flight_bytes:
            self._delivered_s = now_s
        transfer = Transfer(size_bytes, now_s, self._delivered_bytes, self._delivered_s, self.in_flight_bytes)
        self.in_flight_bytes += size_bytes
        return transfer

    def finish(self, transfer: Transfer, now_s: float, size_bytes: int | None = None) -> None:
        """Record that a transfer has arrived; `size_bytes` is its actual size, if it differs from the expected one."""
        self.in_flight_bytes -= transfer.size_bytes
        self._delivered_bytes += transfer.size_bytes if size_bytes is None else size_bytes
        self._delivered_s = now_s
        self._latest_rtt_s = now_s - transfer.started_s
        self.observe_rtt(self._latest_rtt_s, now_s, idle=transfer.queued_bytes < self._idle_bytes)
        if now_s <= transfer.delivered_s:
            return
        rate = (self._delivered_bytes - transfer.delivered_bytes) / (now_s - transfer.delivered_s)
        if rate < (self.bytes_per_s or 0) and not self._was_full(transfer.queued_bytes + transfer.size_bytes):
            return  # the application had too little to send; the path may be as fast as before
        oldest_s = now_s - max(_RATE_S_MIN, _RATE_ROUND_TRIPS * (self.rtt_s or 0))
        while self._rates and self._rates[0][0] < oldest_s:
            self._rates.popleft()
        while self._rates and self._rates[-1][1] <= rate:
            self._rates.pop()
        self._rates.append((now_s, rate))

    def _was_full(self, in_flight_bytes: int) -> bool:
        """Return whether the path limited the latest transfer: enough was in flight, or it waited in a long queue."""
        rtt_s = self.rtt_s or 0
        if self._latest_rtt_s > rtt_s + QUEUE_S_MAX and in_flight_bytes >= self._window_bytes_min:
            return True
        needed_bytes = min(self._window_bytes_max, (self.bytes_per_s or 0) * window_s(rtt_s, 0))
        return 2 * in_flight_bytes >= max(self._idle_bytes, needed_bytes)

    def abandon(self, transfer: Transfer) -> None:
        """Forget a transfer that failed, or whose duration says nothing about the path, such as a long poll."""
        self.in_flight_bytes -= transfer.size_bytes

    def observe_rtt(self, rtt_s: float, now_s: float, *, idle: bool = False) -> None:
        """Record a measured round-trip time. The estimate is the lowest recent one.

        A higher measurement replaces the estimate only if the path was `idle` and the estimate is older than `_RTT_S`.
        """
        if self.rtt_s is None or rtt_s <= self.rtt_s or (idle and now_s - self._rtt_at_s > _RTT_S):
            if rtt_s > (self.rtt_s or 0) + QUEUE_S_MAX:
                self._rates.clear()  # the path has slowed: its old rate with this round trip would give a huge window
            self.rtt_s = rtt_s
            self._rtt_at_s = now_s

    @property
    def bytes_per_s(self) -> float | None:
        """The path's bandwidth, or a lower bound if it was never saturated; `None` before the first sample."""
        return self._rates[0][1] if self._rates else None

    @property
    def window_bytes(self) -> int:
        """How many bytes to keep in flight so that the path is busy and its queue stays short."""
        wanted_bytes = int((self.bytes_per_s or 0) * window_s(self.rtt_s or 0, self._slack_s))
        return max(self._window_bytes_min, min(self._window_bytes_max, wanted_bytes))

    def timeout_s(self, size_bytes: int, least_s: float) -> float:
        """Return the seconds after which a new transfer of `size_bytes` counts as lost; at least `least_s`.

        The result includes the time spent waiting for the transfers that are already in flight.
        """
        rate = self.bytes_per_s
        queue_s = (self.in_flight_bytes + size_bytes) / rate if rate else 0.0
        return max(least_s, 3 * (max(self.rtt_s or 0, self._latest_rtt_s) + queue_s))
