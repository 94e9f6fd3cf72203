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
    """Names the Redis keys of mailboxes, and splits batches into one script call per twin if Redis is a cluster.

    Attributes:
        cluster: whether Redis is a cluster.
    """

    def __init__(self, *, cluster: bool) -> None:
        self.cluster = cluster

    def mailbox(self, owner: Address) -> str:
        """Return the key of a session's mailbox stream."""
        return mailbox_key(owner, cluster=self.cluster)

    def sums(self, twin: int) -> str:
        """Return the Redis key that holds the total count and size of all stored envelopes.

        A cluster has no such key, so the key of the twin's own counters is returned as a placeholder, which the Lua
        scripts skip.
        """
        return stored_key(twin) if self.cluster else STORED

    def group(self, owner: Address) -> int | None:
        """Return a value that is equal for all mailboxes that one Lua script call may access together.

        On a Redis cluster that is the owner's twin id. On a single server it is always `None`.
        """
        return owner.twin if self.cluster else None

    async def by_group(
        self, items: Sequence[Item], call: Callable[[Sequence[Item]], Awaitable[list[Result]]]
    ) -> list[Result]:
        """Pass the items (operations on mailboxes) to `call`, which runs a Redis script; return the results in item
        order.

        On a cluster there is one call per twin, because a script may touch only one twin's keys.
        """
        if not self.cluster:
            return await call(items)
        return await by_group(items, lambda item: item.owner.twin, call)
