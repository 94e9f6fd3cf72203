"""The messages of one topic that a node retains, so that other members can fetch them."""

from collections.abc import Callable
from typing import NamedTuple

from rmb_peer.gossip.core.config import Limits
from rmb_peer.gossip.core.messages import Gossip, PeerId, Stamp


class CachedPayload(NamedTuple):
    """A published message, cached so that neighbors can request it, and the time at which it leaves the cache."""

    message: Gossip
    expires_s: float


class Partition:
    """A part of the cache that is limited on its own.

    Attributes:
        sizes: the payload size of each message, in order of arrival.
        total_bytes: the sum of `sizes`.
    """

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.sizes: dict[Stamp, int] = {}
        self.total_bytes = 0

    def add(self, stamp: Stamp, size_bytes: int) -> None:
        """Charge a message to this partition."""
        self.sizes[stamp] = size_bytes
        self.total_bytes += size_bytes

    def remove(self, stamp: Stamp) -> None:
        """Release the space of a message."""
        self.total_bytes -= self.sizes.pop(stamp)

    def to_evict(self) -> Stamp | None:
        """Return the id of the message that arrived first, or None if the partition is within its limits."""
        fits = len(self.sizes) <= self._limits.payloads and self.total_bytes <= self._limits.payload_bytes
        return None if fits else next(iter(self.sizes))


class PayloadCache:
    """A cache with a TTL and two partitions, so that other publishers cannot evict this node's own messages.

    Attributes:
        entries: the messages of both partitions, in order of expiry.
        own: the partition for the messages that this node has published.
        foreign: the partition that all other publishers share.
    """

    def __init__(self, me: PeerId, limits: Limits, ttl_s: float, on_removal: Callable[[Stamp], None]) -> None:
        """Create an empty cache. `on_removal` is called for each message that expires or is evicted."""
        self._me = me
        self._ttl_s = ttl_s
        self._on_removal = on_removal
        self.entries: dict[Stamp, CachedPayload] = {}
        self.own = Partition(limits)
        self.foreign = Partition(limits)

    def add(self, stamp: Stamp, message: Gossip, now_s: float) -> None:
        """Cache a message, and evict the oldest ones of its partition if that is now too full."""
        partition = self._partition(stamp.author)
        if self.entries.pop(stamp, None):  # it was resent after we had stopped tracking its publisher
            partition.remove(stamp)
        self.entries[stamp] = CachedPayload(message, now_s + self._ttl_s)
        partition.add(stamp, len(message.content))
        while oldest := partition.to_evict():
            self._remove(oldest)

    def renew(self, stamp: Stamp, now_s: float) -> None:
        """Restart the TTL of a message, if it is cached. Its place in the order of eviction stays."""
        if entry := self.entries.pop(stamp, None):
            self.entries[stamp] = CachedPayload(entry.message, now_s + self._ttl_s)

    def sweep(self, now_s: float) -> None:
        """Remove the messages that have expired."""
        while self.entries:
            stamp = next(iter(self.entries))
            if self.entries[stamp].expires_s > now_s:
                return
            self._remove(stamp)

    def _partition(self, author: PeerId) -> Partition:
        return self.own if author == self._me else self.foreign

    def _remove(self, stamp: Stamp) -> None:
        del self.entries[stamp]
        self._partition(stamp.author).remove(stamp)
        self._on_removal(stamp)
