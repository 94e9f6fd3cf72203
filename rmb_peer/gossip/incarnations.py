"""Keeps our incarnation above all earlier ones, whatever happened to the clock or the store."""

import secrets
from dataclasses import dataclass, field

from rmb_peer.gossip.core.messages import Held, Stamp
from rmb_peer.gossip.core.node import LIVES_BITS

STEP_MAX = 2**20
"""Steps are random, so that two starts from the same snapshot do not choose the same value."""

AHEAD_MS_MAX = 100 * 365 * 86_400_000
"""Digests are not signed. This limit moves with the clock, so a false claim cannot use up the incarnations."""

PAUSE_S_MAX = 600.0

RECORDED_MAX = 16
"""Incarnations per topic whose last batch is remembered."""


def next_incarnation(last: int, now_ms: int) -> int:
    """The time if that is later than the last incarnation, otherwise a value above that."""
    return now_ms if now_ms > last else last + 1 + secrets.randbelow(STEP_MAX)


@dataclass(slots=True)
class SentBatches:
    """The batches that this gateway may have sent in one topic. A neighbor that has others proves a rollback.

    Attributes:
        last: by incarnation, an upper bound of its batch numbers. Nothing is known below the lowest incarnation.
    """

    last: dict[int, int] = field(default_factory=lambda: {0: 0})

    def record(self, incarnation: int, batch: int) -> None:
        """Set the bound of an incarnation."""
        self.last[incarnation] = batch
        if len(self.last) > RECORDED_MAX:
            del self.last[min(self.last)]

    def forget_before(self, incarnation: int) -> None:
        """Stop checking earlier incarnations, because their loss was reported."""
        self.last = {incarnation: self.last.get(incarnation, 0)}

    def lacks(self, held: Held) -> bool:
        """Return whether a neighbor has a batch of ours that was not recorded."""
        return held.incarnation >= min(self.last) and held.upto > self.last.get(held.incarnation, 0)


@dataclass(slots=True)
class Claims:
    """Decides when a neighbor's digest makes us start a new incarnation in one topic: ever more rarely."""

    _next_at_s: float = 0.0
    _pause_s: float = 1.0

    def accept(self, held: Held, ours: Stamp, now_ms: int, monotonic_s: float) -> bool:
        """Whether the neighbor has seen a later stamp than our latest, and we act on it now."""
        if (held.incarnation, held.upto) <= ours[1:] or held.incarnation >> LIVES_BITS > now_ms + AHEAD_MS_MAX:
            return False
        if monotonic_s < self._next_at_s:
            return False
        self._next_at_s, self._pause_s = monotonic_s + self._pause_s, min(2 * self._pause_s, PAUSE_S_MAX)
        return True
