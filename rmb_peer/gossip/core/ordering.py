"""Reorder buffer that delivers each publisher's messages in sequence order, for subscriptions that request it.

An early message waits until its predecessors have arrived or have been declared lost (see `authors`). Messages from
before the start of tracking are dropped, because they could only be delivered out of order.
"""

from collections import Counter

from rmb_peer.gossip.core.authors import AuthorMemory, Life
from rmb_peer.gossip.core.events import Delivered
from rmb_peer.gossip.core.messages import PeerId, Stamp

EVENT_BYTES = 500
"""Bytes of memory that a message in the reorder buffer is counted as using in addition to its payload."""


class Ordering:
    """Reorder buffer that holds each received message until its publisher's earlier messages have been delivered.

    It holds at most `Limits.ahead` messages per incarnation (period of membership) of a publisher.

    Attributes:
        held: whether all delivery is paused while this node waits for the past messages that it requested on joining.
        size_bytes: memory used by all buffered messages.
    """

    def __init__(self, memory: AuthorMemory) -> None:
        """Create an empty reorder buffer.

        `memory` supplies, for each publisher, the sequence number up to which no message is missing.
        """
        self._memory = memory
        self._waiting: dict[Life, dict[int, Delivered]] = {}
        self._author_bytes: Counter[PeerId] = Counter()
        self.size_bytes = 0
        self.held = False

    def take(self, event: Delivered) -> list[Delivered]:
        """Add a received message to the reorder buffer, and return the messages now ready for delivery, in order.

        Its sequence number must already be recorded in the `AuthorMemory` that was given to the constructor.
        """
        stamp = event.id
        assert isinstance(stamp, Stamp)
        life = stamp[:2]
        log = self._memory.logs[life]
        if stamp.number < log.floor:
            return []
        waiting = self._waiting.setdefault(life, {})
        if waiting.setdefault(stamp.number, event) is event:
            self._count(stamp.author, len(event.payload) + EVENT_BYTES)
        if len(self._waiting) > len(self._memory.logs):
            return self.release_all()  # some publishers have been evicted
        return self.release(life)

    def release(self, life: Life, before: int | None = None) -> list[Delivered]:
        """Remove and return, in order, one publisher's buffered messages that have no missing predecessor.

        Args:
            life: the publisher and its incarnation.
            before: release only sequence numbers below this one.
        """
        waiting = self._waiting.get(life)
        log = self._memory.logs.get(life)
        if not waiting or self.held:
            return []
        upto = max(waiting) if log is None else log.upto  # an evicted publisher has no gaps to wait for
        if before is not None:
            upto = min(upto, before - 1)
        return self._pop(life, upto)

    def flush(self, life: Life) -> list[Delivered]:
        """Remove and return, in order, all buffered messages of a publisher's incarnation (run), ignoring gaps."""
        return self._pop(life, max(self._waiting[life])) if life in self._waiting else []

    def _pop(self, life: Life, upto: int) -> list[Delivered]:
        waiting = self._waiting[life]
        ready = [waiting.pop(number) for number in sorted(waiting) if number <= upto]
        if not waiting:
            del self._waiting[life]
        for event in ready:
            self._count(life[0], -len(event.payload) - EVENT_BYTES)
        return ready

    def release_all(self) -> list[Delivered]:
        """Remove from the reorder buffer, and return, every message that no longer waits for an earlier message of its
        publisher.
        """
        return [event for life in list(self._waiting) for event in self.release(life)]

    def largest_author(self) -> list[Life]:
        """Return the buffer keys of the publisher that uses the most memory in the reorder buffer, oldest first.

        Each key is (publisher, incarnation). The incarnation changes whenever the publisher restarts its message
        numbering.
        """
        ((author, _),) = self._author_bytes.most_common(1)
        return sorted(life for life in self._waiting if life[0] == author)

    def _count(self, author: PeerId, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        self._author_bytes[author] += size_bytes
        if not self._author_bytes[author]:
            del self._author_bytes[author]
