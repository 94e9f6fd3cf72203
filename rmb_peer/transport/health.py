"""A failure detector that classifies a relay as healthy, unhealthy or on probation.

A relay on probation has recently recovered, and is used only if no healthy one is available. No I/O; callers pass in
monotonic seconds.
"""

from enum import IntEnum

SILENT_S_MIN = 0.5
"""Lower bound of the ping timeout. A relay is unhealthy if it sends nothing within that timeout after a ping.

This value, the ping interval (`rmb2.PING_GAP_S`) and the health check interval add up to less than one second. That
keeps failover under one second.
"""

SILENT_S_MAX = 3.0
"""Maximum ping timeout: a relay that is silent this long after a ping is unhealthy, whatever its round-trip time."""

SILENT_ROUND_TRIPS = 4
"""Ping timeout as a multiple of the round-trip time; large enough to absorb normal jitter."""

STUCK_S = 1.0
"""Seconds after which a relay counts as unhealthy if it stays at its limit of unacknowledged envelopes.

The Rust implementation of the gateway switches relays after being unable to send for 500 ms (spec rmb 5.5).
"""

LOOK_S_MAX = 0.25
"""Maximum seconds between two health checks that count towards a relay's ping timeout.

The limit keeps a stall of this process from making the relay look unhealthy. During a stall, the pong may be waiting
unread in the local socket.
"""

PROBATION_S_FIRST = 2.0
PROBATION_S_MAX = 60.0
"""Range of the probation period, during which a recovered relay is used only if no healthy one is available.

The period doubles with each failure.
"""

STEADY_S = 120.0
"""Seconds without a failure after which a relay's probation period is reset to its minimum.

Probation is the time after a recovery in which healthy relays are preferred. This value is twice the longest probation.
"""


class State(IntEnum):
    """The health of a relay: healthy, on probation (recently recovered) or unhealthy. Lower values are better."""

    WELL = 0
    PROBATION = 1
    SICK = 2


def silence_patience_s(round_trip_s: float | None) -> float:
    """Return how many seconds a relay may stay silent after a ping before it counts as unhealthy.

    This is a multiple of the round-trip time, within `SILENT_S_MIN` and `SILENT_S_MAX`.

    Args:
        round_trip_s: the latest measured round-trip time; `None` before the first pong.
    """
    return min(max(SILENT_ROUND_TRIPS * (round_trip_s or 0.0), SILENT_S_MIN), SILENT_S_MAX)


class Health:
    """A tracker of whether one relay is healthy enough to send through. The initial state is healthy.

    Attributes:
        silent: whether the relay is unhealthy because a ping timed out, and not only because it is slow to acknowledge
            envelopes.
    """

    def __init__(self) -> None:
        self.silent = False
        self._unhealthy = False
        self._silence_s = 0.0
        self._checked_at_s: float | None = None
        self._probation_until_s = float("-inf")
        self._probation_s = PROBATION_S_FIRST

    def state(self, now_s: float) -> State:
        """Return the relay's health state at time `now_s`."""
        if self._unhealthy:
            return State.SICK
        return State.PROBATION if now_s < self._probation_until_s else State.WELL

    def look(self, now_s: float, unanswered_s: float, round_trip_s: float | None, *, stuck: bool = False) -> None:
        """Update whether the relay counts as healthy, from the latest measurements. Call several times per second.

        Args:
            now_s: monotonic seconds.
            unanswered_s: how long a ping has been outstanding without any traffic; 0 if none is outstanding.
            round_trip_s: the latest measured round-trip time, if any.
            stuck: whether sending has been blocked for `STUCK_S` by the limit on unacknowledged envelopes.
        """
        passed_s = 0.0 if self._checked_at_s is None else min(now_s - self._checked_at_s, LOOK_S_MAX)
        self._checked_at_s = now_s
        self._silence_s = min(self._silence_s + passed_s, unanswered_s)
        timeout_s = silence_patience_s(round_trip_s)
        self.silent = self._silence_s >= timeout_s
        if stuck or self.silent:
            self._unhealthy = True
        elif self._unhealthy and unanswered_s < timeout_s / 2:
            self._recovered(now_s)

    def connected(self, now_s: float) -> None:
        """Record a new connection to the relay.

        An unhealthy relay moves to probation: for a while, it is used only if no healthy one is available.
        """
        self._silence_s = 0.0
        self._checked_at_s = now_s
        self.silent = False
        if self._unhealthy:
            self._recovered(now_s)

    def _recovered(self, now_s: float) -> None:
        self._unhealthy = False
        if now_s > self._probation_until_s + STEADY_S:
            self._probation_s = PROBATION_S_FIRST
        self._probation_until_s = now_s + self._probation_s
        self._probation_s = min(2 * self._probation_s, PROBATION_S_MAX)
