"""In-memory deduplication of received messages, used when the callback that processes them does not detect duplicates
itself.
"""

from collections.abc import Callable

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.runtime.lru import Lru

MARKS_MAX = 10_000
"""Maximum number of deduplication keys of received messages kept in memory.

It equals the number of messages that relays hold for an offline twin.
"""


class _Original:
    """The acknowledgement state of the first received copy of a message.

    Duplicates wait here, and are acknowledged together with that copy.
    """

    __slots__ = ("done", "duplicates", "settled")

    def __init__(self, done: Callable[[], None]) -> None:
        self.done = done
        self.duplicates: list[Arrival] = []
        self.settled = False

    def settle(self) -> None:
        self.settled = True
        self.done()
        for duplicate in self.duplicates:
            duplicate.settle()
        self.duplicates.clear()


class Deduplicator:
    """An LRU cache of the deduplication keys of received messages."""

    def __init__(self, marks_max: int = MARKS_MAX) -> None:
        self._seen: Lru[str, _Original] = Lru(marks_max)

    def recognise(self, arrival: Arrival) -> bool:
        """Return whether a message is a duplicate; if not, record its deduplication keys.

        A duplicate is acknowledged only once the original has been. The relay can thus still redeliver the message if
        the gateway crashes while handling the original.
        """
        for mark in arrival.marks:
            first = self._seen.get(mark)
            if first is not None:
                if first.settled:
                    arrival.settle()
                else:
                    first.duplicates.append(arrival)
                return True
        first = _Original(arrival.done)
        arrival.done = first.settle
        for mark in arrival.marks:
            self._seen.put(mark, first)
        return False
