"""Transfer of data too large for a gossip message: the message carries a hash, and each receiver fetches the data.

The data is fetched from the neighbor that sent the message, so it takes the same path and crosses each link once.
"""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import count, dropwhile, filterfalse
from typing import NamedTuple, TypeVar

import blake3

from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gossip.bundles import Bundles, Route
from rmb_peer.gossip.core.messages import PeerId, TopicId
from rmb_peer.gossip.core.publication import Publication, Reference
from rmb_peer.gossip.core.tickets import SEAL_BYTES
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.outage import RENEW_S
from rmb_peer.gossip.pieces import REQUEST, Pieces
from rmb_peer.gossip.quota import CacheQuota
from rmb_peer.protocol.compression import compress
from rmb_peer.protocol.errors import InvalidPayloadData, RmbError
from rmb_peer.protocol.names import TOPIC_DATA_COMMAND
from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.runtime.concurrency.tasks import is_set_within

COMMAND = TOPIC_DATA_COMMAND

DATA_BYTES_MAX = 1024 * 1024
"""Maximum size in bytes of the payload of one message published to a topic."""

KEPT_BYTES_MAX = 64 * 1024 * 1024
KEPT_S = 600
"""Size in bytes and TTL in seconds of the cache for payloads that are too large for a gossip message.

Public topics and access-restricted topics each get two pools of this size: see `CacheQuota`. The TTL equals the
retention time of messages.
"""

ANSWER_S = 20.0
"""Seconds to wait for one peer to return a payload that was too large for a gossip message.

The peer may still be downloading the payload itself.
"""

ROUNDS = 3
"""Minimum number of attempts per peer before the download of a large topic payload fails."""

FETCH_TIMEOUT_S = 300.0
"""Seconds for which the download of a new topic message's large payload is retried.

Retries continue while a peer is unreachable, or has not finished its own download of the payload. Progress restarts
the time.
"""


WAITING_MAX = 16
"""Maximum number of one peer's requests for large topic payloads that may wait while we are still downloading those
payloads ourselves.

Further requests get the error `NOT_YET` immediately.
"""

NOT_HERE = 404
NOT_YET = 503

K = TypeVar("K")
V = TypeVar("V")


class _CacheEntry(NamedTuple):
    data: bytes
    author: PeerId
    expires_s: float


class LargeData:
    """Cache of topic payloads that are too large for a gossip message.

    It serves cached payloads to peers, and fetches missing ones from them.

    Attributes:
        counts: number of transfers, by outcome.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        route: Route,
        is_closed: Callable[[TopicId], bool] = lambda topic: False,
        may_read: Callable[[TopicId, PeerId], bool] = lambda topic, peer: True,
        bundles: Bundles | None = None,
        *,
        share: ShareOf = share_of,
    ) -> None:
        """Create the cache of large topic payloads, and start serving peers' requests for them through `endpoint`.

        `may_read` decides whether a peer may fetch a topic's payloads; `is_closed` tells whether a topic is
        access-restricted. `bundles` knows which peers support pieces and compression.
        """
        self._bundles = bundles
        self._pieces = Pieces(self._ask, share=share)
        self.counts: Counter[str] = Counter()
        self._route = route
        self._may_read = may_read
        self._served: set[bytes] = set()
        self._requested_s: dict[bytes, float] = {}
        self._kept: dict[bytes, dict[TopicId, _CacheEntry]] = {}
        self._by_author: dict[tuple[TopicId, PeerId], dict[bytes, None]] = {}
        """Hashes of the cached data by topic and publisher, oldest first."""
        self._quota = CacheQuota(KEPT_BYTES_MAX, is_closed)
        self._fetching: dict[bytes, dict[TopicId, asyncio.Event]] = {}
        self._waiting: Counter[PeerId] = Counter()
        endpoint.on_request(COMMAND, self._on_request)

    def keep(self, data: bytes, topic: TopicId = b"", author: PeerId = 0) -> Reference:
        """Cache large data for peers to fetch, and return its hash and size, which are published in its place.

        `author` is the publisher whose quota is charged; 0 means this gateway.
        """
        key = blake3.blake3(data).digest()
        if topic in self._kept.get(key, ()):
            self._forget(key, topic)
        self._kept.setdefault(key, {})[topic] = _CacheEntry(data, author, time.monotonic() + KEPT_S)
        self._by_author.setdefault((topic, author), {})[key] = None
        self._quota.add(topic, author, len(data))
        while largest := self._quota.to_evict():
            self._forget(next(iter(self._by_author[largest])), largest[0])
        return Reference(key, len(data))

    def renew(self, key: bytes, topic: TopicId) -> None:
        """Restart the retention time of the payload with the hash `key`, if it is cached."""
        if entry := self._kept.get(key, {}).get(topic):
            self._kept[key][topic] = entry._replace(expires_s=time.monotonic() + KEPT_S)
            oldest_first = self._by_author[topic, entry.author]
            oldest_first[key] = oldest_first.pop(key)

    def was_served(self, key: bytes) -> bool:
        """Return whether a peer has downloaded the large topic payload with the hash `key` from this gateway."""
        return key in self._served

    def requested_s(self, key: bytes) -> float:
        """Return the monotonic time at which a peer last got a piece of the cached payload with the hash `key`."""
        return self._requested_s.get(key, -math.inf)

    async def find_copies(self, keys: Sequence[bytes], peers: Sequence[PeerId]) -> None:
        """Count payloads as served if one of `peers` has them. Each is asked until it lacks one.

        A peer does not download what it has in its cache, as after our restart, or when a payload is published twice.
        """
        for peer in peers:
            with suppress(RmbError):
                for key in filterfalse(self.was_served, keys):
                    await self._ask(peer, REQUEST.pack(key, 0, 1) if self._serves_pieces(peer) else key)
                    if key in self._kept:
                        self._served.add(key)

    async def get(
        self,
        reference: Reference,
        peers: Iterable[PeerId],
        patience_s: float,
        topic: TopicId = b"",
        author: PeerId = 0,
        *,
        neighbors: Callable[[], Iterable[PeerId]] = tuple,
    ) -> bytes | None:
        """Return a large payload from the cache, `peers` or the present `neighbors`, or None if none has it.

        `reference` is the payload's hash and size. Peers that fail are retried for `patience_s` seconds. A copy that is
        cached for another topic is not used, because access to that topic may be restricted.
        """
        key, size_bytes = reference
        if size_bytes > DATA_BYTES_MAX + SEAL_BYTES:
            return None
        while topic in self._fetching.get(key, ()):
            await self._fetching[key][topic].wait()
        if topic in self._kept.get(key, ()):
            self.renew(key, topic)  # for the author's `find_copies`
            return self._kept[key][topic].data
        done = self._fetching.setdefault(key, {})[topic] = asyncio.Event()
        try:
            asked = dict.fromkeys(peers)
            until_s = time.monotonic() + patience_s
            most_bytes = 0
            for turn in count(1):
                asked.update(dict.fromkeys(neighbors()))
                all_answered = True
                for peer in asked:
                    try:
                        data = await self._fetch(peer, reference)
                    except RmbError as error:
                        data = None
                        all_answered = all_answered and error.code == NOT_HERE
                    if data is not None:
                        self.keep(data, topic, author)
                        return data
                    if (received_bytes := self._pieces.received_bytes(peer, reference)) > most_bytes:
                        most_bytes = received_bytes
                        until_s = time.monotonic() + FETCH_TIMEOUT_S
                if turn >= ROUNDS and (all_answered or time.monotonic() > until_s):
                    break
                await asyncio.sleep(min(turn / 4, 5.0))
            self.counts["not found"] += 1
            return None
        finally:
            _remove(self._fetching, key, topic)
            done.set()

    async def fill(
        self, topic: JoinedTopic, publication: Publication, peers: Sequence[PeerId], patience_s: float = 0.0
    ) -> Publication | None:
        """Return the publication with its payload filled in, or None if the payload cannot be obtained.

        A publication with a large payload carries only its hash. That payload is downloaded and decrypted. It is
        requested from `peers` first, then from our neighbors in the topic. The last of `peers` must be the publisher.
        Peers that fail are retried for `patience_s` seconds.
        """
        if publication.reference is None:
            return publication
        author = peers[-1] if peers else 0
        data = await self.get(
            publication.reference, peers, patience_s, topic.id, author, neighbors=lambda: topic.neighbors
        )
        try:
            return None if data is None else publication._replace(data=topic.open(data), reference=None)
        except InvalidPayloadData:
            return None

    def sweep(self) -> None:
        """Remove the large topic payloads whose retention time has passed from the cache."""
        now_s = time.monotonic()
        self._pieces.partial.expire(now_s, KEPT_S)
        for (topic, _), keys in list(self._by_author.items()):
            while keys and self._kept[key := next(iter(keys))][topic].expires_s < now_s:
                self._forget(key, topic)

    async def _ask(self, peer: PeerId, request: bytes) -> bytes:
        return await self._route.ask(peer, COMMAND, request, ANSWER_S)

    def _serves_pieces(self, peer: PeerId) -> bool:
        return self._bundles is not None and self._bundles.serves_pieces(peer)

    async def _fetch(self, peer: PeerId, reference: Reference) -> bytes | None:
        if self._serves_pieces(peer):
            data = await self._pieces.download(peer, reference)
        else:
            data = await self._ask(peer, reference.blake3)
        if len(data) == reference.size_bytes and blake3.blake3(data).digest() == reference.blake3:
            self.counts["fetched"] += 1
            return data
        self.counts["wrong"] += 1
        return None

    async def _on_request(self, request: Arrival) -> Answer:
        request.settle()  # acknowledge first: serving may be slow, and the caller retries
        return Answer(await self.serve(request.payload, request.source.twin))

    async def serve(self, key: bytes, peer: PeerId = 0) -> bytes:
        """Answer a peer's request for the large topic payload with the hash `key`: return the payload, if the peer may
        read a topic in which it was published.

        If an offset and a size follow the hash, return that piece, compressed if the link to the peer gains from it.

        Raises:
            ErrorAnswer: the payload is not cached. A peer that may not read it gets the same error.
        """
        is_piece = len(key) == REQUEST.size
        key, offset, size_bytes = REQUEST.unpack(key) if is_piece else (key, 0, DATA_BYTES_MAX + SEAL_BYTES)
        fetching = self._readable(self._fetching, key, peer)
        if fetching is not None and self._waiting[peer] < WAITING_MAX:
            self._waiting[peer] += 1
            try:
                await is_set_within(fetching, ANSWER_S / 10)
            finally:
                self._waiting -= Counter((peer,))
        kept = self._readable(self._kept, key, peer)
        if kept is None:
            raise ErrorAnswer(
                NOT_YET if self._readable(self._fetching, key, peer) else NOT_HERE, "this data is not here"
            )
        self._note_request(key, peer)
        if offset + size_bytes >= len(kept.data):
            self.counts["sent"] += 1
            self._served.add(key)
        data = kept.data[offset : offset + size_bytes]
        if is_piece and self._bundles is not None and self._bundles.compresses_for(peer):
            return compress(data) or data
        return data

    def _note_request(self, key: bytes, peer: PeerId) -> None:
        """Keep a payload and its author's later ones while a peer that has fallen behind is downloading it."""
        self._requested_s[key] = now_s = time.monotonic()
        for topic, entry in list(self._kept[key].items()):
            if entry.expires_s < now_s + KEPT_S - RENEW_S and self._may_read(topic, peer):
                for later in list(dropwhile(key.__ne__, self._by_author[topic, entry.author])):
                    self.renew(later, topic)

    def _readable(self, table: dict[bytes, dict[TopicId, V]], key: bytes, peer: PeerId) -> V | None:
        return next((value for topic, value in table.get(key, {}).items() if self._may_read(topic, peer)), None)

    def _forget(self, key: bytes, topic: TopicId) -> None:
        data, author, _ = self._kept[key][topic]
        self._quota.remove(topic, author, len(data))
        _remove(self._kept, key, topic)
        _remove(self._by_author, (topic, author), key)
        if key not in self._kept:
            self._served.discard(key)
            self._requested_s.pop(key, None)


def _remove(table: dict[K, dict[bytes, V]], outer: K, inner: bytes) -> None:
    del table[outer][inner]
    if not table[outer]:
        del table[outer]
