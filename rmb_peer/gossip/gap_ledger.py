"""Detection of the lost topic messages that no later sequence number reveals to a list. No I/O; see DESIGN.md."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from rmb_peer.gossip.arrivals import AUTHORS_MAX
from rmb_peer.gossip.core.authors import NUMBER_MAX
from rmb_peer.gossip.core.messages import Held, PeerId, Stamp
from rmb_peer.gossip.membership import KEPT_S

Batch = tuple[int, int]
"""A publisher's incarnation, and the number of a batch in it."""


class Mark(NamedTuple):
    """A publisher's last batch that was delivered or reported as lost.

    Subscriptions older than the Unix time `given_s` have had a message of this publisher.
    """

    batch: Batch = (0, 0)
    given_s: float = 0.0


class Loss(NamedTuple):
    """Lost messages of a publisher. They concern the subscriptions that began between two Unix times."""

    author: PeerId
    after_s: float
    before_s: float


class Claim(NamedTuple):
    """What neighbors have seen of a publisher beyond its mark.

    Attributes:
        lowest, highest: the lowest and the highest batch with which a neighbor's range has ended.
        at_s: Unix time at which `highest` was first named.
        offered: the lowest batch that a neighbor still had, if any.
    """

    lowest: Batch
    highest: Batch
    at_s: float
    offered: Batch | None = None


@dataclass(slots=True)
class GapLedger:
    """Compares the batches that neighbors have seen in one topic with those that arrived.

    Attributes:
        began_s: Unix time since which marks are kept.
        marks: by publisher, least recently active first.
        away_s: Unix time at which the gateway last restarted or was out of contact, after the ledger had begun.
        claims: by publisher, the batches that have yet to arrive.
    """

    began_s: float
    marks: dict[PeerId, Mark] = field(default_factory=dict)
    away_s: float = 0.0
    claims: dict[PeerId, Claim] = field(default_factory=dict)

    def claimed(self, held: Held, now_s: float) -> None:
        """Note an entry of a neighbor's digest."""
        batch = (held.incarnation, held.upto)
        if batch <= self.marks.get(held.author, Mark()).batch or not 0 < held.upto <= NUMBER_MAX:
            return
        if held.author not in self.claims and len(self.claims) >= AUTHORS_MAX:
            return
        lowest, highest, at_s, offered = self.claims.get(held.author) or Claim(batch, batch, now_s)
        if held.first <= held.upto:
            offered = min(offered or batch, (held.incarnation, held.first))
        at_s = now_s if batch > highest else at_s
        self.claims[held.author] = Claim(min(lowest, batch), max(highest, batch), at_s, offered)

    def delivered(self, stamp: Stamp, sent_s: float, now_s: float) -> Loss | None:
        """Note a batch. If it follows a gap, return the loss for the lists that have no earlier number to compare."""
        author, life, number = stamp
        batch = (life, number)
        mark = self.marks.get(author, Mark())
        if batch <= mark.batch:
            self.marks[author] = mark._replace(given_s=mark.given_s or sent_s)  # it may have been given up
            return None
        claim = self.claims.pop(author, None) or Claim(batch, batch, now_s)
        before_s = self._before_s(author, now_s, was_offered=(claim.offered or batch) < batch)
        if claim.highest > batch:
            self.claims[author] = claim._replace(lowest=claim.lowest if claim.lowest > batch else claim.highest)
        self._mark(author, Mark(batch, sent_s))
        is_next = claim.lowest[0] >= life and (number == 1 or mark.batch == (life, number - 1))
        return None if is_next else Loss(author, mark.given_s, min(before_s, sent_s))

    def settle(self, is_fetching: Callable[[PeerId], bool]) -> list[Loss]:
        """Return, once, the losses of the publishers whose claimed batches are no longer being fetched."""
        losses = []
        for author in [author for author in self.claims if not is_fetching(author)]:
            claim = self.claims.pop(author)
            losses.append(Loss(author, 0.0, self._before_s(author, claim.at_s, was_offered=bool(claim.offered))))
            self._mark(author, self.marks.get(author, Mark())._replace(batch=claim.highest))
        return losses

    def _before_s(self, author: PeerId, known_s: float, *, was_offered: bool) -> float:
        """Return the latest time at which lost batches can have been published, if they were known at `known_s`.

        Those of an unknown publisher that nobody had date from our last absence, or are older than the retention.
        """
        if was_offered or author in self.marks:
            return known_s
        return max(self.away_s, known_s - KEPT_S if self.began_s < known_s - KEPT_S else 0.0)

    def _mark(self, author: PeerId, mark: Mark) -> None:
        self.marks.pop(author, None)
        self.marks[author] = mark
        if len(self.marks) > AUTHORS_MAX:
            del self.marks[next(iter(self.marks))]
