"""Choice of a publisher's incarnation number, which distinguishes its message ids from those of its earlier runs.

It must be above all earlier ones, even after the clock or Redis has been rolled back.
"""

import secrets
from dataclasses import dataclass, field

from rmb_peer.gossip.core.messages import Held, Stamp
from rmb_peer.gossip.core.node import LIVES_BITS

STEP_MAX = 2**20
"""Largest random step from one incarnation number (the id of a gateway run) to the next.

The new number is normally the current time in ms. If that is not above the previous number, the gateway adds a random
step to the previous number instead. The step is random so that two starts from the same Redis snapshot do not choose
the same number.
"""

AHEAD_MS_MAX = 100 * 365 * 86_400_000
"""Limit in milliseconds on how far a neighbor's report of our run number may be ahead of our clock.

A run number (incarnation) is a time in ms. We raise ours above a reported one, but reports are not signed. A report
beyond this limit is ignored, so a false one cannot exhaust the numbers.
"""

PAUSE_S_MAX = 600.0

RECORDED_MAX = 16
"""Number of our own incarnations (runs) per topic for which the number of the last sent batch is remembered."""


def next_incarnation(last: int, now_ms: int) -> int:
    """Return the number that identifies a new run of this gateway in its message ids (its incarnation).

    That is the time `now_ms` if it exceeds `last`, the previous run's number; otherwise a random value above `last`.
    """
    return now_ms if now_ms > last else last + 1 + secrets.randbelow(STEP_MAX)


@dataclass(slots=True)
class SentBatches:
    """Record of the batches of publications that this gateway may have sent in one topic.

    It detects data loss: if a neighbor has a batch from this gateway that is not recorded here, the gateway's Redis was
    rolled back.

    Attributes:
        last: the highest batch number that may have been sent in each incarnation (run) of this gateway. Batches from
            runs before the oldest recorded one cannot be checked.
    """

    last: dict[int, int] = field(default_factory=lambda: {0: 0})

    def record(self, incarnation: int, batch: int) -> None:
        """Record the highest batch number that this gateway may have sent in an incarnation (run)."""
        self.last[incarnation] = batch
        if len(self.last) > RECORDED_MAX:
            del self.last[min(self.last)]

    def forget_before(self, incarnation: int) -> None:
        """Forget which batches of publications this gateway sent, except in the run with the number `incarnation`.

        Call this after subscribers have been told that Redis lost messages.
        """
        self.last = {incarnation: self.last.get(incarnation, 0)}

    def lacks(self, held: Held) -> bool:
        """Return whether a neighbor has a batch of publications from this gateway that we have no record of sending.

        `held` is the neighbor's report of the latest batch that it has.
        """
        return held.incarnation >= min(self.last) and held.upto > self.last.get(held.incarnation, 0)


@dataclass(slots=True)
class IncarnationLimiter:
    """Rate limiter, with exponential backoff, for restarting our message numbering in one topic.

    A restart (a new incarnation) is triggered when a neighbor reports later messages of ours than we have sent.
    """

    _next_at_s: float = 0.0
    _pause_s: float = 1.0

    def accept(self, held: Held, ours: Stamp, now_ms: int, monotonic_s: float) -> bool:
        """Return whether to restart our message numbering now, under a higher run number (incarnation).

        `held` is the latest message that a neighbor reports having from us. `ours` is the latest message that we sent.
        A restart is needed if `held` is later than `ours`. It is refused if `held` is implausibly far in the future, or
        if the backoff since the last restart has not passed.
        """
        if (held.incarnation, held.upto) <= ours[1:] or held.incarnation >> LIVES_BITS > now_ms + AHEAD_MS_MAX:
            return False
        if monotonic_s < self._next_at_s:
            return False
        self._next_at_s = monotonic_s + self._pause_s
        self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)
        return True
