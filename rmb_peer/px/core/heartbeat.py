"""Heartbeat scheduling. An idle cluster in which all connected members respond sends heartbeats less often."""

from collections.abc import Iterable

CALM_BEATS = 15
"""Number of consecutive heartbeat intervals without other traffic after which a member counts as idle.

An idle member sends heartbeats less often. These intervals together last longer than any retransmission timeout.
"""

REST_BEATS = 5
"""Factor by which an idle member lengthens its heartbeat interval.

An idle member needs five normal intervals to notice a dead leader. The election takes four more. Failover therefore
takes fewer than ten normal intervals.
"""


class HeartbeatTimer:
    """Heartbeat timer that slows down when idle. Any activity restores the normal rate; safety never depends on it.

    Attributes:
        interval_s: the interval while the member is not idle.
    """

    def __init__(self, beat_s: float) -> None:
        self._beat_s = self.interval_s = beat_s
        self._last_s = -beat_s
        self._calm = 0
        self._silent: set[str] = set()

    def deadline(self) -> float:
        """Return the monotonic time at which the next heartbeat is due."""
        rests = self._calm > CALM_BEATS and not self._silent
        return self._last_s + (self._beat_s * REST_BEATS if rests else self.interval_s)

    def beat(self, now_s: float, asked: Iterable[str], round_trip_s: float = 0.0) -> None:
        """Record a heartbeat at monotonic time `now_s`, to which the members in `asked` must respond.

        The interval that ends now counts as idle only if every member answered the previous heartbeat.

        `round_trip_s` is the round-trip time to the nearest member. The heartbeat interval is lengthened to that time
        if necessary, but never beyond the interval of an idle cluster.
        """
        self.interval_s = min(max(self._beat_s, round_trip_s), self._beat_s * REST_BEATS)
        self._calm = 0 if self._silent else self._calm + 1
        self._last_s = now_s
        self._silent = set(asked)

    def answered(self, member: str) -> None:
        """Record that `member` has answered the latest heartbeat, is healthy and has committed as much of the log as
        this member.

        Heartbeats slow down only while that is true of all members in `asked`.
        """
        self._silent.discard(member)

    def stir(self) -> None:
        """Record activity other than heartbeats, which restores the normal heartbeat rate."""
        self._calm = 0
