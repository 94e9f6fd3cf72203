"""Measures the round-trip times of heartbeats. The retransmission, heartbeat and election timers adapt to them.

A heartbeat waits behind all earlier messages on its connection, and so does the response. A round trip therefore
includes the queues in both directions. A response also shows that everything sent before the heartbeat was received or
lost.
"""

from collections import deque
from math import inf

ROUNDS_KEPT = 1024
SAMPLES = 4


class RoundTrips:
    """The measured round-trip times of heartbeats from one member to the others.

    They affect only timing; the correctness of consensus never depends on them.
    """

    def __init__(self, me: str) -> None:
        self._asked_s: dict[int, float] = {}
        self._passed_s = {me: inf}
        self._samples: dict[str, deque[float]] = {}

    def asked(self, round_number: int, now_s: float) -> None:
        """Record that the heartbeats of a round were sent."""
        self._asked_s[round_number] = now_s
        self._asked_s.pop(round_number - ROUNDS_KEPT, None)

    def answered(self, member: str, round_number: int, now_s: float) -> None:
        """Record a member's response to the heartbeat of a round. Unknown rounds and late responses are ignored."""
        asked_s = self._asked_s.get(round_number, -inf)
        if asked_s > self.passed_s(member):
            self._passed_s[member] = asked_s
            self._samples.setdefault(member, deque(maxlen=SAMPLES)).append(now_s - asked_s)

    def forget(self, member: str) -> None:
        """Discard the measurements for a member that is no longer connected."""
        if self._samples.pop(member, None):
            del self._passed_s[member]

    def passed_s(self, member: str) -> float:
        """Return the send time of the latest heartbeat that `member` has answered; minus infinity if there is none.

        Every message sent to `member` before that time has been received or lost.
        """
        return self._passed_s.get(member, -inf)

    def latest_s(self, member: str) -> float:
        """Return the last round trip to a member, including queueing delay; 0 if none was measured."""
        return self._samples[member][-1] if member in self._samples else 0.0

    def least_s(self, member: str) -> float:
        """Return the shortest of the last few round trips to a member; 0 if none was measured."""
        return min(self._samples.get(member, (0.0,)))
