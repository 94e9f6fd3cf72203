"""Recognises messages that came before, in memory: for handlers whose own store does not."""

from collections.abc import Callable

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.runtime.lru import Lru

MARKS_MAX = 10_000
"""Marks that are remembered: as many messages as relays keep for a twin that is away."""


class _First:
    """The first message with its marks, and the repeats that came before it was settled."""

    __slots__ = ("done", "repeats", "settled")

    def __init__(self, done: Callable[[], None]) -> None:
        self.done = done
        self.repeats: list[Arrival] = []
        self.settled = False

    def settle(self) -> None:
        self.settled = True
        self.done()
        for repeat in self.repeats:
            repeat.settle()
        self.repeats.clear()


class Deduplicator:
    """The marks of messages that came."""

    def __init__(self, marks_max: int = MARKS_MAX) -> None:
        """Begin with none."""
        self._seen: Lru[str, _First] = Lru(marks_max)

    def recognise(self, arrival: Arrival) -> bool:
        """Whether this message came before; if not, it is remembered.

        A repeat is settled together with the first one: a relay that forgot it earlier could not deliver it again if
        this process died with the first one in hand.
        """
        for mark in arrival.marks:
            first = self._seen.get(mark)
            if first is not None:
                if first.settled:
                    arrival.settle()
                else:
                    first.repeats.append(arrival)
                return True
        first = _First(arrival.done)
        arrival.done = first.settle
        for mark in arrival.marks:
            self._seen.put(mark, first)
        return False
