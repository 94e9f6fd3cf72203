"""Memory quotas for message buffers that all topics share. Usage is counted per topic and publisher."""

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.protocol.shares import ShareOf, share_of

ENTRY_BYTES = 600
"""Bytes charged to a publisher's memory quota for each buffered message in addition to its payload, for Python's
tuples, integers and dict entries.
"""

CROWDED_FRACTION = 1 / 16
"""The part of a budget from which further messages should wait elsewhere. The rest is for bursts."""

Key = TypeVar("Key", bound=Hashable)


@dataclass(slots=True)
class _Usage:
    closed: bool
    size_bytes: int = 0
    authors: dict[PeerId, int] = field(default_factory=dict)


class Quota(Generic[Key]):
    """Accounting of how much memory each topic and publisher uses in a message cache or queue that all topics share.

    Open topics and closed (access-controlled) topics have separate budgets, so neither kind can displace the other.
    """

    def __init__(self, bytes_max: int, is_closed: Callable[[Key], bool], share: ShareOf = share_of) -> None:
        """Create an empty memory budget for buffered topic messages.

        `bytes_max` is the most that one publisher can use. `is_closed` returns whether access to a topic is restricted.
        Restricted and open topics have separate budgets.
        """
        self._bytes_max = bytes_max
        self._is_closed = is_closed
        self._topics: dict[Key, _Usage] = {}
        self._share = share
        self._pools = {False: 0, True: 0}

    def has_capacity(self, topic: Key, author: PeerId) -> bool:
        """Return whether a publisher's memory quota lets it add another message to a queue that all topics share.

        One publisher or partner gets at most a third of the budget, and one topic half. The budget is three times
        `bytes_max` for all open topics together, and the same again for all closed topics. The exact rule is:
        publisher's bytes + topic's bytes < unused bytes of the budget.
        """
        return self._fits(topic, author, self._bytes_max)

    def is_crowded(self, topic: Key, author: PeerId) -> bool:
        """Return whether a publisher has messages here, and would exceed `CROWDED_FRACTION` of the budget."""
        has_messages = topic in self._topics and author in self._topics[topic].authors
        return has_messages and not self._fits(topic, author, CROWDED_FRACTION * self._bytes_max)

    def _fits(self, topic: Key, author: PeerId, bytes_max: float) -> bool:
        usage = self._topics.get(topic) or _Usage(self._is_closed(topic))
        own_bytes = usage.authors.get(author, 0)
        if (share := self._share(author)) != author:
            own_bytes = sum(size for one, size in usage.authors.items() if self._share(one) == share)
        return usage.size_bytes + own_bytes < 3 * bytes_max - self._pools[usage.closed]

    def to_evict(self) -> tuple[Key, PeerId] | None:
        """Return the (topic, publisher) whose cached messages should be evicted, or None if memory use is within
        limits.

        The open topics together may use `bytes_max`, and so may the closed topics. In a group that exceeds this, the
        topic that uses the most bytes is chosen. Within that topic, the publisher that uses the most bytes is chosen.
        """
        for closed, size_bytes in self._pools.items():
            if size_bytes > self._bytes_max:
                sizes = {topic: usage.size_bytes for topic, usage in self._topics.items() if usage.closed == closed}
                topic = max(sizes, key=sizes.__getitem__)
                authors = self._topics[topic].authors
                return topic, max(authors, key=authors.__getitem__)
        return None

    def add(self, topic: Key, author: PeerId, payload_bytes: int) -> None:
        """Add a buffered message's size, `payload_bytes` plus a fixed overhead, to the memory usage of its topic and
        its publisher.
        """
        self._change(topic, author, payload_bytes + ENTRY_BYTES)

    def remove(self, topic: Key, author: PeerId, payload_bytes: int) -> None:
        """Subtract a message that has left the buffer from the memory usage of its topic and its publisher; the reverse
        of `add`.
        """
        self._change(topic, author, -payload_bytes - ENTRY_BYTES)

    def _change(self, topic: Key, author: PeerId, size_bytes: int) -> None:
        usage = self._topics.get(topic)
        if usage is None:
            usage = self._topics[topic] = _Usage(self._is_closed(topic))
        self._pools[usage.closed] += size_bytes
        usage.size_bytes += size_bytes
        usage.authors[author] = left = usage.authors.get(author, 0) + size_bytes
        if not left:
            del usage.authors[author]
            if not usage.authors:
                del self._topics[topic]


class CacheQuota(Generic[Key]):
    """The memory accounting of a cache in which received messages cannot evict those that this gateway has published.

    Each of the two kinds has a `Quota` of `bytes_max`. The publisher 0 stands for this gateway.
    """

    def __init__(self, bytes_max: int, is_closed: Callable[[Key], bool]) -> None:
        self._published = Quota(bytes_max, is_closed)
        self._received = Quota(bytes_max, is_closed)

    def add(self, topic: Key, author: PeerId, payload_bytes: int) -> None:
        """Charge a message that enters the cache."""
        self._account(author).add(topic, author, payload_bytes)

    def remove(self, topic: Key, author: PeerId, payload_bytes: int) -> None:
        """Release the space of a message that leaves the cache."""
        self._account(author).remove(topic, author, payload_bytes)

    def to_evict(self) -> tuple[Key, PeerId] | None:
        """Return the topic and publisher to evict from, or None if both kinds are within their limits."""
        return self._published.to_evict() or self._received.to_evict()

    def _account(self, author: PeerId) -> Quota[Key]:
        return self._published if author == 0 else self._received
