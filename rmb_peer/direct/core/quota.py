"""A limit on open items and their bytes, of which each peer gets one share."""

from collections import Counter

_LIGHT_USE = 64
"""A peer that uses less than one part in so many of its share may use the reserve."""


class Quota:
    """Bounds what is open in total and per peer. The last quarter is reserved for peers that use little."""

    def __init__(self, items_max: int, bytes_max: int, shares: int) -> None:
        """Allow so much in total, and one of `shares` equal parts per peer."""
        self._items_max, self._bytes_max, self._shares = items_max, bytes_max, shares
        self._items: Counter[int] = Counter()
        self._bytes: Counter[int] = Counter()
        self._all_items = self._all_bytes = 0

    def enter(self, peer: int, size_bytes: int) -> bool:
        """Count one more item if the peer has quota left; the last one may exceed the bytes."""
        own = self._shares * max(self._items[peer] / self._items_max, self._bytes[peer] / self._bytes_max)
        total = max(self._all_items / self._items_max, self._all_bytes / self._bytes_max)
        if own >= 1 or total >= 1 or (total >= 0.75 and own * _LIGHT_USE >= 1):
            return False
        self._add(peer, 1, size_bytes)
        return True

    def leave(self, peer: int, size_bytes: int) -> None:
        """Release an item that was counted."""
        self._add(peer, -1, -size_bytes)
        if not self._items[peer]:
            del self._items[peer], self._bytes[peer]

    def _add(self, peer: int, items: int, size_bytes: int) -> None:
        self._items[peer] += items
        self._bytes[peer] += size_bytes
        self._all_items += items
        self._all_bytes += size_bytes
