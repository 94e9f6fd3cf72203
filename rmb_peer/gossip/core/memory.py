"""Deduplication state and payload cache of a topic.

`Memory` has two implementations: `authors.AuthorMemory`, indexed by publisher and sequence number, and `ContentMemory`,
indexed by payload hash for the iroh-gossip protocol (spec gossip 7.1).
"""

from typing import Protocol, TypeVar

from rmb_peer.gossip.core.config import BroadcastConfig, Limits
from rmb_peer.gossip.core.messages import Gossip, MessageId

K = TypeVar("K")
V = TypeVar("V")


class Memory(Protocol):
    """Interface of a topic's deduplication state and payload cache."""

    def seen(self, key: MessageId) -> bool:
        """Return whether to drop the message with id `key`, because this node has already received or sent it, or
        because the id is invalid or too old to check.
        """
        ...

    def remember(self, message: Gossip, now_s: float) -> None:
        """Record a message's id as seen, for deduplication, and cache the message so that neighbors can request it.

        `message` is the copy that this node forwards to its neighbors.
        """
        ...

    def held(self, key: MessageId) -> Gossip | None:
        """Return the cached message with this id, or None."""
        ...

    def sweep(self, now_s: float) -> None:
        """Remove the cached payloads and deduplication entries that have expired by `now_s`."""
        ...


class TimeBound(dict[K, tuple[V, float]]):
    """A dict whose entries have an expiry time. Lookups ignore expiry; `sweep` removes entries (spec gossip 7.1)."""

    def insert(self, key: K, value: V, expires_s: float) -> None:
        """Add or replace an entry. All entries must have the same TTL, so that insertion order is expiry order."""
        self.pop(key, None)
        self[key] = (value, expires_s)

    def old(self, now_s: float) -> list[K]:
        """Return the keys of the entries that have expired by `now_s`."""
        old = []
        for key, (_, expires_s) in self.items():  # in expiry order
            if expires_s > now_s:
                break
            old.append(key)
        return old

    def sweep(self, now_s: float) -> None:
        """Delete the entries that have expired by `now_s`."""
        for key in self.old(now_s):
            del self[key]


class ContentMemory(Memory):
    """Seen ids and cached payloads, indexed by payload hash. Each table has a TTL and evicts its oldest when full."""

    def __init__(self, limits: Limits, config: BroadcastConfig) -> None:
        self._limits = limits
        self._config = config
        self._bytes = 0
        self.received: TimeBound[MessageId, None] = TimeBound()
        self.cache: TimeBound[MessageId, Gossip] = TimeBound()

    def seen(self, key: MessageId) -> bool:
        """Return whether a payload with this hash was seen within the retention time."""
        return key in self.received

    def remember(self, message: Gossip, now_s: float) -> None:
        """Record a message as seen and cache it, evicting the oldest entries if needed (spec gossip 7.4, 7.5)."""
        self.received.insert(message.id, None, now_s + self._config.id_retention_s)
        if len(self.received) > self._limits.content_ids:
            del self.received[next(iter(self.received))]
        self._drop(message.id)
        self.cache.insert(message.id, message, now_s + self._config.payload_retention_s)
        self._bytes += len(message.content)
        while len(self.cache) > self._limits.payloads or self._bytes > self._limits.payload_bytes:
            self._drop(next(iter(self.cache)))

    def _drop(self, key: MessageId) -> None:
        found = self.cache.pop(key, None)
        if found is not None:
            self._bytes -= len(found[0].content)

    def held(self, key: MessageId) -> Gossip | None:
        """Return the cached message with this id, or None."""
        found = self.cache.get(key)
        return found[0] if found is not None else None

    def sweep(self, now_s: float) -> None:
        """Remove expired payloads and message ids (spec gossip 7.10)."""
        for key in self.cache.old(now_s):
            self._drop(key)
        self.received.sweep(now_s)
