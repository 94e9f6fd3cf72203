"""Tracks whether a topic's count of missed messages is exact or only a lower bound."""

from rmb_peer.gossip.core.messages import PeerId


class UncountedLosses:
    """The losses that subscribers were told of, and that the topic's counter `missed` does not include.

    The counter adds up the jumps in each publisher's sequence numbers since the topic was joined. A loss that no jump
    reveals is missing from that sum for good.
    """

    def __init__(self) -> None:
        self._pending: set[PeerId] = set()
        self._has_uncountable = False

    @property
    def is_empty(self) -> bool:
        """Whether the counter includes every loss."""
        return not self._pending and not self._has_uncountable

    def add_pending(self, author: PeerId) -> None:
        """Record a loss after a publisher's last delivered message. Its next message can show how many were lost."""
        self._pending.add(author)

    def add_uncountable(self) -> None:
        """Record a loss that no sequence number will reveal, such as one of unknown publishers."""
        self._has_uncountable = True

    def settle(self, author: PeerId, *, is_counted: bool) -> None:
        """End the wait for a publisher's next message. A pending loss that was not counted becomes uncountable."""
        if author in self._pending and not is_counted:
            self.add_uncountable()
        self._pending.discard(author)
