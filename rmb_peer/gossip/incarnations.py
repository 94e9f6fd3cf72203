"""Choice of an incarnation number above all earlier ones, even after the clock or Redis has been rolled back."""

import secrets
from dataclasses import dataclass, field

from rmb_peer.gossip.core.messages import Held, Stamp
from rmb_peer.gossip.core.node import LIVES_BITS
from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)

STEP_MAX = 2**20
"""Largest random increment of the incarnation. Two starts from the same snapshot must not choose the same value."""

AHEAD_MS_MAX = 100 * 365 * 86_400_000
"""Limit on how far ahead of our clock an incarnation reported by a neighbor may be.

Digests are not signed. The limit moves with the clock, so a false claim cannot exhaust the incarnation numbers.
"""

PAUSE_S_MAX = 600.0

RECORDED_MAX = 16
"""Number of incarnations per topic whose last batch number is recorded."""


def next_incarnation(last: int, now_ms: int) -> int:
    """Return `now_ms` if it is above the last incarnation, otherwise a random value above `last`."""
    return now_ms if now_ms > last else last + 1 + secrets.randbelow(STEP_MAX)


@dataclass(slots=True)
class SentBatches:
    """Record of the batches that this gateway may have sent in one topic.

    A neighbor that has any other batch of ours proves that Redis was rolled back.

    Attributes:
        last: the highest possible batch number of each incarnation. Nothing is known below the lowest incarnation.
    """

    last: dict[int, int] = field(default_factory=lambda: {0: 0})

    def record(self, incarnation: int, batch: int) -> None:
        """Record the highest batch number that an incarnation may have sent."""
        self.last[incarnation] = batch
        if len(self.last) > RECORDED_MAX:
            del self.last[min(self.last)]

    def forget_before(self, incarnation: int) -> None:
        """Discard the records of earlier incarnations, after their loss has been reported."""
        self.last = {incarnation: self.last.get(incarnation, 0)}

    def lacks(self, held: Held) -> bool:
        """Return whether a neighbor has a batch of ours that was not recorded."""
        return held.incarnation >= min(self.last) and held.upto > self.last.get(held.incarnation, 0)


@dataclass(slots=True)
class IncarnationLimiter:
    """Rate limiter, with exponential backoff, for the new incarnations that neighbors' digests trigger in one topic."""

    _next_at_s: float = 0.0
    _pause_s: float = 1.0

    def accept(self, held: Held, ours: Stamp, now_ms: int, monotonic_s: float) -> bool:
        """Return whether to start a new incarnation now, because a neighbor has seen a later stamp than `ours`."""
        if (held.incarnation, held.upto) <= ours[1:] or held.incarnation >> LIVES_BITS > now_ms + AHEAD_MS_MAX:
            return False
        if monotonic_s < self._next_at_s:
            return False
        self._next_at_s, self._pause_s = monotonic_s + self._pause_s, min(2 * self._pause_s, PAUSE_S_MAX)
        return True
