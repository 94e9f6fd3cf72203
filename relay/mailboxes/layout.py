"""Mailbox key layout for a single Redis server and for a cluster, where a script may touch only one twin's keys."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol, TypeVar

from relay.store.client import by_group
from relay.store.keys import STORED, mailbox_key, stored_key
from rmb_peer.protocol.address import Address


class _Owned(Protocol):
    @property
    def owner(self) -> Address: ...


Item = TypeVar("Item", bound=_Owned)
Result = TypeVar("Result")


class Layout:
    """Mailbox key names and call grouping for a Redis server or cluster.

    Attributes:
        cluster: whether Redis is a cluster.
    """

    def __init__(self, *, cluster: bool) -> None:
        self.cluster = cluster

    def mailbox(self, owner: Address) -> str:
        """Return the key of a session's mailbox stream."""
        return mailbox_key(owner, cluster=self.cluster)

    def sums(self, twin: int) -> str:
        """Return the key of the global totals. A cluster has none: there, return the twin's key, which scripts skip."""
        return stored_key(twin) if self.cluster else STORED

    def group(self, owner: Address) -> int | None:
        """Return the group of a mailbox; mailboxes in the same group can be handled by one script call."""
        return owner.twin if self.cluster else None

    async def by_group(
        self, items: Sequence[Item], call: Callable[[Sequence[Item]], Awaitable[list[Result]]]
    ) -> list[Result]:
        """Process the items with one call per group, and return the results in the order of the items."""
        if not self.cluster:
            return await call(items)
        return await by_group(items, lambda item: item.owner.twin, call)
