"""Concurrency limits per key: connections per address, sessions per twin, links per relay.

Keys with a count of zero are removed, so the table is no larger than the number of resources that it counts.
"""

from collections.abc import Hashable
from typing import Generic, TypeVar

Holder = TypeVar("Holder", bound=Hashable)


class Occupancy(Generic[Holder]):
    """Counter of the resources, such as connections, that each holder has open, with a limit per holder.

    Attributes:
        most: the limit per holder; `None` for no limit.
    """

    def __init__(self, most: int | None) -> None:
        self.most = most
        self._counts: dict[Holder, int] = {}

    def __len__(self) -> int:
        """Return the number of holders (addresses, twins or relays) with at least one open resource."""
        return len(self._counts)

    @property
    def total(self) -> int:
        """The number of resources in use, such as open connections, summed over all holders (addresses, twins or
        relays).
        """
        return sum(self._counts.values())

    def enter(self, holder: Holder) -> bool:
        """Count one more open resource, such as a connection, for `holder`; return False if at the limit."""
        count = self._counts.get(holder, 0)
        if self.most is not None and count >= self.most:
            return False
        self._counts[holder] = count + 1
        return True

    def leave(self, holder: Holder) -> None:
        """Record that `holder` has closed one resource, such as a connection. Call once for each successful `enter`."""
        count = self._counts[holder] - 1
        if count:
            self._counts[holder] = count
        else:
            del self._counts[holder]
