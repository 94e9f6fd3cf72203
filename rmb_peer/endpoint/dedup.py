"""In-memory deduplication of received messages, used when the callback that processes them does not detect duplicates
itself.
"""

import time
from collections.abc import Callable

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.runtime.concurrency.sweeper import Sweeper
from rmb_peer.runtime.lru import Lru

MARKS_MAX = 10_000
"""Maximum number of deduplication keys of received messages kept in memory.

It equals the number of messages that relays hold for an offline twin.
"""

SPARE_S = 60
"""Seconds for which a key outlasts its message, since a duplicate may still be waiting for verification."""


class _Original:
    """The acknowledgement state of the first received copy of a message.

    Duplicates wait here, and are acknowledged together with that copy.
    """

    __slots__ = ("unsettled", "until_s")

    def __init__(self, arrival: Arrival) -> None:
        self.unsettled: list[Callable[[], None]] | None = [arrival.done]
        self.until_s = time.time() + arrival.ttl_s + SPARE_S

    def settle(self) -> None:
        unsettled, self.unsettled = self.unsettled, None
        for done in unsettled or ():
            done()


class Deduplicator:
    """An LRU cache of the deduplication keys of received messages."""

    def __init__(self, marks_max: int = MARKS_MAX) -> None:
        self._seen: Lru[str, _Original] = Lru(marks_max)
        self._sweeper = Sweeper(self._sweep)

    def recognise(self, arrival: Arrival) -> bool:
        """Return whether a message is a duplicate; if not, record its deduplication keys.

        A duplicate is acknowledged only once the original has been. The relay can thus still redeliver the message if
        the gateway crashes while handling the original.
        """
        for mark in arrival.marks:
            first = self._seen.get(mark)
            if first is not None:
                if first.unsettled is None:
                    arrival.settle()
                else:
                    first.unsettled.append(arrival.settle)
                return True
        first = _Original(arrival)
        arrival.done = first.settle
        for mark in arrival.marks:
            self._seen.put(mark, first)
        self._sweeper.touch()
        return False

    def _sweep(self) -> bool:
        now_s = time.time()
        self._seen.drop_where(lambda first: first.unsettled is None and first.until_s < now_s)
        return bool(self._seen)
