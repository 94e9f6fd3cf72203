"""Reconnect backoff for a relay. No I/O; the clock and the random source are injected."""

from collections.abc import Callable

from rmb_peer.protocol.backoff import Backoff

RETRY_S_FIRST = 0.2
RETRY_S_MAX = 30.0
"""Range of the reconnect backoff. The Rust gateway uses a fixed 2 s."""

STEADY_S = 1.0
"""How long a connection to the relay must last for the reconnect backoff to be reset."""

AWAY_S_MIN = 1.0
AWAY_SHARE = 0.1
"""Upper limit on the reconnect delay for an unreachable relay: a tenth of the outage so far, but at least one second.

Early retries are frequent, so the gateway catches a relay that is up only briefly between restarts. A relay that is
permanently down is tried rarely.
"""


class Retries:
    """The reconnect backoff of one relay link."""

    def __init__(self, clock: Callable[[], float], random: Callable[[], float]) -> None:
        """Create the reconnect backoff for a relay that is not connected yet.

        `clock` returns monotonic seconds; `random` returns numbers in [0, 1), for jitter.
        """
        self._clock = clock
        self._random = random
        self._backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random)
        self._gone_at_s = clock()

    def lost(self, held_s: float) -> None:
        """Record that a connection closed after `held_s` seconds. Reset the backoff if the connection was stable."""
        self._gone_at_s = self._clock()
        if held_s >= STEADY_S:
            self._backoff.reset()

    def refused(self) -> None:
        """Raise the backoff to its maximum, because the relay is currently rejecting this gateway."""
        self._backoff.raise_to(RETRY_S_MAX)

    def pause_s(self, *, away: bool) -> float:
        """Return the delay in seconds before the next connection attempt.

        Args:
            away: whether the relay was unreachable. If so, the delay is capped, since attempts cost the relay nothing.
        """
        pause_s = self._backoff.next_s()
        if not away:
            return pause_s
        away_s = self._clock() - self._gone_at_s
        return min(pause_s, max(AWAY_S_MIN, AWAY_SHARE * away_s) * (1.0 - self._random() / 2))
