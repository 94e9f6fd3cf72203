"""A limit on in-flight items and their bytes, with a per-peer quota."""

from collections import Counter

_LIGHT_USE = 64
"""Divisor that defines a light user: a peer that uses less than 1/`_LIGHT_USE` of its own quota.

Once three quarters of the total capacity are in use, only such peers are admitted.
"""


class Quota:
    """A limit on the number and bytes of in-flight items, such as unsent responses, in total and per peer.

    Once 75% of the total limit is in use, only peers with very little in flight may add items.
    """

    def __init__(self, items_max: int, bytes_max: int, shares: int) -> None:
        """Set the total limits on the number and bytes of in-flight items, such as unsent responses.

        One peer may use 1/`shares` of each limit.
        """
        self._items_max = items_max
        self._bytes_max = bytes_max
        self._shares = shares
        self._items: Counter[int] = Counter()
        self._bytes: Counter[int] = Counter()
        self._all_items = self._all_bytes = 0

    def enter(self, peer: int, size_bytes: int) -> bool:
        """Reserve capacity for one item of a peer; return false if the peer's quota or the total is used up.

        The last admitted item may exceed the byte limit.
        """
        own = self._shares * max(self._items[peer] / self._items_max, self._bytes[peer] / self._bytes_max)
        total = max(self._all_items / self._items_max, self._all_bytes / self._bytes_max)
        if own >= 1 or total >= 1 or (total >= 0.75 and own * _LIGHT_USE >= 1):
            return False
        self._add(peer, 1, size_bytes)
        return True

    def leave(self, peer: int, size_bytes: int) -> None:
        """Release the capacity that `enter` reserved for one item of a peer."""
        self._add(peer, -1, -size_bytes)
        if not self._items[peer]:
            del self._items[peer], self._bytes[peer]

    def _add(self, peer: int, items: int, size_bytes: int) -> None:
        self._items[peer] += items
        self._bytes[peer] += size_bytes
        self._all_items += items
        self._all_bytes += size_bytes
