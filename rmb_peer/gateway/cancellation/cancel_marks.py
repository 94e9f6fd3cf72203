"""The bounded record of the received requests that their callers have cancelled. No I/O."""

from rmb_peer.protocol.errors import NoRoom
from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.queues.received.formats import name_of, twin_of

MARKS_PER_TWIN_MAX = 10_000
"""Maximum number of cancellations remembered for one twin or partner; a further one replaces its oldest."""

MARKS_MAX = 100_000
"""Maximum number of cancellations remembered for all twins; about 20 MB, here and in Redis."""

PURGE_EVERY_S = 10.0
"""Minimum seconds between passes that forget expired marks."""


class CancelMarks:
    """The in-memory copy of `keys.CANCELLED`. Times are Unix seconds.

    Attributes:
        by_twin: each twin's marks with their expiry, oldest first.
    """

    def __init__(self, share: ShareOf = share_of) -> None:
        self.share = share
        self._by_share: dict[int, dict[str, None]] = {}
        self.by_twin: dict[int, dict[str, float]] = {}
        self._shares: dict[str, int] = {}
        self._purged_s = 0.0

    def has(self, mark: str, now_s: float) -> bool:
        """Return whether a mark exists and has not expired."""
        return self.by_twin.get(twin_of(mark), {}).get(mark, 0) > now_s

    def has_request(self, twin: int, uid: str, now_s: float) -> bool:
        """Return whether a twin's gateway has cancelled its request `uid`."""
        return twin in self.by_twin and self.has(name_of(str(twin), uid), now_s)

    def add(self, mark: str, until_s: float, now_s: float) -> list[str]:
        """Remember a mark, and return those that were forgotten. A twin can displace only those of its share.

        Raises:
            NoRoom: other twins' marks use all the capacity.
        """
        evicted = self._purge(now_s)
        twin = twin_of(mark)
        share = self.share(twin)
        own = self._by_share.get(share, {})
        if mark in self._shares:
            self._forget(mark)
        elif len(own) >= MARKS_PER_TWIN_MAX or len(self._shares) >= MARKS_MAX:
            if not own:
                raise NoRoom(None)
            evicted.append(next(iter(own)))
            self._forget(evicted[-1])
        self._shares[mark] = share
        self._by_share.setdefault(share, {})[mark] = None
        self.by_twin.setdefault(twin, {})[mark] = until_s
        return evicted

    def _purge(self, now_s: float) -> list[str]:
        if abs(now_s - self._purged_s) < PURGE_EVERY_S:
            return []
        self._purged_s = now_s
        expired = [mark for own in self.by_twin.values() for mark, until_s in own.items() if until_s <= now_s]
        for mark in expired:
            self._forget(mark)
        return expired

    def _forget(self, mark: str) -> None:
        for marks, key in ((self.by_twin, twin_of(mark)), (self._by_share, self._shares.pop(mark))):
            del marks[key][mark]
            if not marks[key]:
                del marks[key]
