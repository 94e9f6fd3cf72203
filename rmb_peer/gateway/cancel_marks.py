"""The bounded record of the received requests that their callers have cancelled. No I/O."""

from rmb_peer.protocol.errors import NoRoom
from rmb_peer.queues.cancel_search import mark_of, twin_of

MARKS_PER_TWIN_MAX = 10_000
"""Maximum number of cancellations remembered for one twin; a further one replaces its oldest."""

MARKS_MAX = 100_000
"""Maximum number of cancellations remembered for all twins; about 20 MB, here and in Redis."""

PURGE_EVERY_S = 10.0
"""Minimum seconds between passes that forget expired marks."""


class CancelMarks:
    """The in-memory copy of `keys.CANCELLED`. Times are Unix seconds.

    Attributes:
        by_twin: each twin's marks with their expiry, oldest first.
    """

    def __init__(self) -> None:
        self.by_twin: dict[int, dict[str, float]] = {}
        self._count = 0
        self._purged_s = 0.0

    def has(self, mark: str, now_s: float) -> bool:
        """Return whether a mark exists and has not expired."""
        return self.by_twin.get(twin_of(mark), {}).get(mark, 0) > now_s

    def has_request(self, twin: int, uid: str, now_s: float) -> bool:
        """Return whether a twin's gateway has cancelled its request `uid`."""
        return twin in self.by_twin and self.has(mark_of(str(twin), uid), now_s)

    def add(self, mark: str, until_s: float, now_s: float) -> list[str]:
        """Remember a mark, and return those that were forgotten. A twin can displace only its own marks.

        Raises:
            NoRoom: other twins' marks use all the capacity.
        """
        evicted = self._purge(now_s)
        twin = twin_of(mark)
        own = self.by_twin.get(twin, {})
        if own.pop(mark, None) is None:
            if len(own) < MARKS_PER_TWIN_MAX and self._count < MARKS_MAX:
                self._count += 1
            elif own:
                evicted.append(next(iter(own)))
                del own[evicted[-1]]
            else:
                raise NoRoom(None)
        own[mark] = until_s
        self.by_twin[twin] = own
        return evicted

    def _purge(self, now_s: float) -> list[str]:
        if abs(now_s - self._purged_s) < PURGE_EVERY_S:
            return []
        self._purged_s = now_s
        expired = []
        for twin, own in list(self.by_twin.items()):
            for mark in [mark for mark, until_s in own.items() if until_s <= now_s]:
                expired.append(mark)
                del own[mark]
            if not own:
                del self.by_twin[twin]
        self._count -= len(expired)
        return expired
