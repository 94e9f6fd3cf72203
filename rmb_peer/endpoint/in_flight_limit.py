"""A non-blocking limit on the number and total size of items in flight."""

from rmb_peer.protocol.shares import ShareOf, share_of

SHARES = 16
"""Once the limit is reached, a sender that holds less than 1/`SHARES` of it can still use the reserve."""

RESERVE = 0.25
"""The size of that reserve, as a fraction of the limit."""


class InFlightLimit:
    """A non-blocking semaphore that counts both items and bytes in flight.

    One sender can reach the limit, but cannot keep others out by that.
    """

    def __init__(self, items_max: int, bytes_max: int, share: ShareOf = share_of) -> None:
        self._share = share
        self._charged: dict[int, tuple[int, int]] = {}
        """Each sender's share and number of items. A sender may turn out to be a partner's while they are in flight."""
        self._items_max = items_max
        self._bytes_max = bytes_max
        self._items = self._bytes = 0
        self._of_sender: dict[int, tuple[int, int]] = {}

    @property
    def used_bytes(self) -> int:
        """The total bytes of the in-flight messages that currently count against this limit."""
        return self._bytes

    def enter(self, size_bytes: int, *, sender: int = 0) -> bool:
        """Reserve capacity for one item; return false if none is left. The last item may exceed the byte limit.

        `sender` is the twin that has caused the item.
        """
        share, count = self._charged.get(sender) or (self._share(sender), 0)
        own_items, own_bytes = self._of_sender.get(share, (0, 0))
        if self._reach(self._items, self._bytes, 1) and (
            self._reach(own_items, own_bytes, 1 / SHARES) or self._reach(self._items, self._bytes, 1 + RESERVE)
        ):
            return False
        self._of_sender[share] = own_items + 1, own_bytes + size_bytes
        self._charged[sender] = share, count + 1
        self._items += 1
        self._bytes += size_bytes
        return True

    def leave(self, size_bytes: int, *, sender: int = 0) -> None:
        """Release the capacity that `enter` reserved for one item."""
        share, count = self._charged.pop(sender, (sender, 0))
        if count > 1:
            self._charged[sender] = share, count - 1
        own_items, own_bytes = self._of_sender.pop(share, (0, 0))
        if own_items > 1:
            self._of_sender[share] = own_items - 1, own_bytes - size_bytes
        self._items -= 1
        self._bytes -= size_bytes

    def _reach(self, items: int, size_bytes: int, fraction: float) -> bool:
        return items >= self._items_max * fraction or size_bytes >= self._bytes_max * fraction
