"""The subscriber's side of fetching from the author: decides when to turn to a publisher that is not a neighbor."""

from collections.abc import Callable

from rmb_peer.gossip.core.authors import AuthorMemory, Life
from rmb_peer.gossip.core.messages import Body, Gossip, Held, PeerId, Stamp

FETCHES_PER_TURN = 2
"""Number of consecutive fetches for a gap that go to the publisher, or to the neighbors, before the other's turn."""


class BacklogClient:
    """Tracks, for each open gap, whether the publisher is a better source than the neighbors.

    `Repair` schedules and sends the fetches. It reports what it learns about a gap, and calls `forget` when it ends.
    """

    def __init__(self, memory: AuthorMemory, subscribes_to: Callable[[PeerId], bool]) -> None:
        """`subscribes_to` returns whether a local subscriber wants a publisher's messages and may contact it.

        Without that condition, every publisher would have to serve all the others.
        """
        self._memory = memory
        self._subscribes_to = subscribes_to
        self._first_cached: dict[Life, int] = {}
        self._evicted_nearby: set[Life] = set()

    def note_eviction(self, life: Life) -> None:
        """Record that the cache of a neighbor no longer reaches back to the start of a gap."""
        self._evicted_nearby.add(life)

    def note_offer(self, offer: Held) -> bool:
        """Record the range that a publisher has cached, and return whether it includes a missing message."""
        life = (offer.author, offer.incarnation)
        self._first_cached[life] = offer.first
        number = self._next_missing(life, offer.first)
        return number is not None and number <= offer.upto

    def forget(self, life: Life) -> None:
        """Discard what is known about a gap that was filled or given up."""
        self._first_cached.pop(life, None)
        self._evicted_nearby.discard(life)

    def first_cached(self, life: Life) -> int:
        """Return the sequence number at which the publisher's cache begins, or 0 if it has not responded yet."""
        return self._first_cached.get(life, 0)

    def may_supply(self, life: Life) -> bool:
        """Return whether the publisher has responded, and has not evicted all the missing messages."""
        first = self.first_cached(life)
        return first > 0 and self._next_missing(life, first) is not None

    def is_authors_turn(self, life: Life, fetches: int, *, is_cached_nearby: bool) -> bool:
        """Return whether the next fetch for a gap goes to the publisher.

        Args:
            life: the incarnation that has the gap.
            fetches: the number of fetches since the gap last shrank.
            is_cached_nearby: whether a neighbor has offered the first missing message.
        """
        author, _ = life
        # Each digest reopens a gap that was given up, and the publisher would be asked for it forever.
        if not self._memory.logs[life].has_untried() or not self._subscribes_to(author):
            return False
        turn = fetches // FETCHES_PER_TURN
        if life in self._evicted_nearby and not is_cached_nearby:
            turn += 1  # skip the first turn, which is the neighbors'
        return turn % 2 == 1

    def accepts(self, sender: PeerId, body: Body) -> bool:
        """Return whether `body` is a message that its publisher has resent, and that we may have fetched from it."""
        match body:
            case Gossip(id=Stamp(author, incarnation, _), round=int(), repair=True) if author == sender:
                return (author, incarnation) in self._memory.logs and self._subscribes_to(author)
        return False

    def _next_missing(self, life: Life, start: int) -> int | None:
        ranges = self._memory.logs[life].missing(1, start)
        return ranges[0][0] if ranges else None
