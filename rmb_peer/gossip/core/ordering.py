"""Gives the messages of each author to the application in the order of their numbers, for a subscriber who asked.

What comes early waits until what is before it has come or is given up; `authors` decides when that is. Messages that
were sent before our beginning are left out: they could only come out of order.
"""

from collections import Counter

from rmb_peer.gossip.core.authors import AuthorMemory, Life
from rmb_peer.gossip.core.events import Delivered
from rmb_peer.gossip.core.messages import PeerId, Stamp

EVENT_BYTES = 500
"""What a waiting message costs in addition to its payload."""


class Ordering:
    """Messages that wait for earlier ones; as many per author as `authors` counts beyond a gap.

    Attributes:
        held: nothing is delivered yet, since history may come first.
        size_bytes: the memory of all waiting messages.
    """

    def __init__(self, memory: AuthorMemory) -> None:
        """Begin with nothing waiting.

        Args:
            memory: decides what is complete.
        """
        self._memory = memory
        self._waiting: dict[Life, dict[int, Delivered]] = {}
        self._author_bytes: Counter[PeerId] = Counter()
        self.size_bytes = 0
        self.held = False

    def take(self, event: Delivered) -> list[Delivered]:
        """A message has been remembered. Returns what may be delivered now, in order."""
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
            return self.release_all()  # authors have been forgotten
        return self.release(life)

    def release(self, life: Life, before: int | None = None) -> list[Delivered]:
        """Something of an author came or was given up. Returns what may be delivered now, in order.

        Args:
            life: the author.
            before: only what comes before this number.
        """
        waiting = self._waiting.get(life)
        log = self._memory.logs.get(life)
        if not waiting or self.held:
            return []
        upto = max(waiting) if log is None else log.upto  # an author that is forgotten waits for nothing
        if before is not None:
            upto = min(upto, before - 1)
        return self._pop(life, upto)

    def flush(self, life: Life) -> list[Delivered]:
        """All waiting messages of a life, in order, whatever is missing between them."""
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
        """Whatever may be delivered of any author."""
        return [event for life in list(self._waiting) for event in self.release(life)]

    def largest_author(self) -> list[Life]:
        """The lives of the author whose waiting messages use the most memory, oldest first."""
        ((author, _),) = self._author_bytes.most_common(1)
        return sorted(life for life in self._waiting if life[0] == author)

    def _count(self, author: PeerId, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        self._author_bytes[author] += size_bytes
        if not self._author_bytes[author]:
            del self._author_bytes[author]
