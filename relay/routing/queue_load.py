"""Decides whether an envelope may enter a mailbox or outbox now, or must wait at its sender. No I/O."""

import math
from collections.abc import Hashable

BURST_FRACTION = 0.75
"""The part of a queue that bursts may fill. The rest is for light senders, and for those that cannot wait."""

LIGHT_FRACTION = 0.875
"""The part of a queue up to which each sender may still add one envelope per second and destination."""

RESERVE_FRACTION = 0.98
"""The part of a partner's outbox up to which a flow with a nearly empty share does not wait."""

MEASURED_FRACTION = 1 / 64
"""The estimated load from which a queue is measured in Redis. Ordinary traffic stays below it."""

STALLED_S = 15.0
"""Seconds without progress after which a queue's senders no longer wait, so that they get errors once it is full."""

RESTART_S = 60.0
"""Seconds for which a burst waits for a receiver that has disconnected, instead of exceeding its sender's quota."""


class QueueLoad:
    """One process's estimate of a queue: its last measured size, plus what was admitted since.

    Attributes:
        used_s: when an envelope was last offered, in monotonic seconds.
        connected_s: the last time at which a mailbox's receiver may have been connected, in monotonic seconds.
        has_reader: whether the queue is being read, as far as known.
        in_flight: the number of admitted envelopes without an outcome.
        parts: above 1, this is one receiver's share of an outbox: so many times smaller.
        source: if not 0, the share holds only this twin's envelopes.
    """

    def __init__(
        self, count_max: int, bytes_max: int, parts: int = 1, source: int = 0, sender_share: int = 100
    ) -> None:
        self.connected_s = -math.inf
        self._quota = sender_share / 100
        self.source = source
        self.parts = parts
        self.used_s = 0.0
        self.in_flight = 0
        self._count_max = count_max / parts
        self._bytes_max = bytes_max / parts
        self._notable = int(self._count_max * MEASURED_FRACTION), int(self._bytes_max * MEASURED_FRACTION)
        self._burst_count = self._count_max * BURST_FRACTION
        self._burst_bytes = self._bytes_max * BURST_FRACTION
        self._count = self._bytes = 0
        self._added = self._added_bytes = 0
        self._in_flight_bytes = 0
        self.has_reader = True
        self._is_measured = False
        self._stalled_at_s = math.inf
        self._light: set[Hashable] = set()
        self._light_second = 0

    @property
    def is_notable(self) -> bool:
        """Whether the queue may hold enough to be worth measuring."""
        count, size_bytes = self._notable
        return self._count + self._added > count or self._bytes + self._added_bytes > size_bytes

    @property
    def is_nearly_empty(self) -> bool:
        """Whether the queue holds little. The margin gives a measurement the time to correct the estimate."""
        return self._used(self._count + self._added, self._bytes + self._added_bytes) <= 2 * MEASURED_FRACTION

    def _used(self, count: int, size_bytes: int) -> float:
        return max(count / self._count_max, size_bytes / self._bytes_max)

    @property
    def stored(self) -> tuple[int, int]:
        """The number and bytes of the envelopes stored since the last measurement."""
        return self._added - self.in_flight, self._added_bytes - self._in_flight_bytes

    def is_stalled(self, now_s: float) -> bool:
        """Return whether senders have waited for `STALLED_S` without progress."""
        return now_s >= self._stalled_at_s

    def admit(
        self,
        flow: Hashable,
        size_bytes: int,
        processes: int,
        now_s: float,
        leftovers: tuple[int, int] = (0, 0),
        *,
        uses_reserve: bool = False,
    ) -> bool:
        """Count an envelope and return true, or return false if it must wait.

        `flow` identifies its sender and destination. Each of the relay's `processes` gets a part of the free space.
        `leftovers` are the number and bytes of further envelopes that take space, which a measurement can miss.
        """
        self.used_s = now_s
        used_bytes = self._bytes + self._added_bytes * processes + leftovers[1]
        used_count = self._count + self._added * processes + leftovers[0]
        fits = used_bytes + size_bytes <= self._bytes_max or self.parts > 1
        if not self.has_reader:
            self._stalled_at_s = math.inf
            is_expected = now_s < self.connected_s + RESTART_S
            if is_expected and self._waits_for_restart(flow, used_count, used_bytes, size_bytes, now_s):
                return False
        elif fits and used_count < self._burst_count and used_bytes < self._burst_bytes:
            self._stalled_at_s = math.inf
        elif size_bytes <= self._bytes_max * self.parts:
            used = self._used(used_count, used_bytes) if fits else math.inf
            if not (uses_reserve and used < RESERVE_FRACTION) and self._must_wait(flow, used, now_s):
                return False
        self.in_flight += 1
        self._in_flight_bytes += size_bytes
        self._added += 1
        self._added_bytes += size_bytes
        return True

    def _waits_for_restart(self, flow: Hashable, count: int, used_bytes: int, size_bytes: int, now_s: float) -> bool:
        """Decide about an envelope for a receiver that has just disconnected, so that the senders' quotas apply."""
        if self.is_notable and not self._is_measured:  # earlier envelopes may have used most of the quota
            return True
        used = self._used(count, used_bytes + size_bytes)
        if not count or used < min(self._quota * LIGHT_FRACTION, BURST_FRACTION):
            return False
        # One light envelope per second must fit into the rest of the quota.
        is_light = size_bytes * RESTART_S <= self._bytes_max * self._quota * (1 - LIGHT_FRACTION)
        return not is_light or self._must_wait(flow, used, now_s)

    def _must_wait(self, flow: Hashable, used: float, now_s: float) -> bool:
        """Decide about an envelope for a queue whose part for bursts is full."""
        if self.is_stalled(now_s):
            return False
        self._stalled_at_s = min(self._stalled_at_s, now_s + STALLED_S)
        if int(now_s) != self._light_second:
            self._light = set()
            self._light_second = int(now_s)
        if used >= LIGHT_FRACTION or flow in self._light:
            return True
        self._light.add(flow)
        return False

    def ended(self, size_bytes: int, *, is_stored: bool) -> None:
        """Record the outcome of an admitted envelope."""
        self.in_flight -= 1
        self._in_flight_bytes -= size_bytes
        if not is_stored:
            self._added -= 1
            self._added_bytes -= size_bytes

    def measured(self, count: int, size_bytes: int, has_reader: bool, stored: tuple[int, int]) -> None:
        """Apply a measurement. `stored` is the value of that property when the measurement began."""
        if count < self._count:
            self._stalled_at_s = math.inf
        self._count = count
        self._bytes = size_bytes
        self.has_reader = has_reader
        self._is_measured = True
        self._added -= stored[0]
        self._added_bytes -= stored[1]
