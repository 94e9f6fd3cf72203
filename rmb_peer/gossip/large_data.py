"""Data that is too large for the messages of a topic: these carry its hash, and whoever got one fetches the rest.

It is fetched from the neighbor that sent the message, so it travels the same tree, and only once over each link.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import count
from typing import NamedTuple, TypeVar

import blake3

from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gossip.bundles import Route
from rmb_peer.gossip.core.messages import PeerId, TopicId
from rmb_peer.gossip.core.publication import Publication, Reference
from rmb_peer.gossip.core.tickets import SEAL_BYTES
from rmb_peer.gossip.membership import Topic
from rmb_peer.gossip.quota import Quota
from rmb_peer.protocol.errors import InvalidPayloadData, RmbError

COMMAND = "rmb.topic.data"

DATA_BYTES_MAX = 1024 * 1024
"""Largest data of a publication."""

KEPT_BYTES_MAX, KEPT_S = 64 * 1024 * 1024, 600
"""What is kept for others, in all open topics and again in all closed ones; as long as neighbors keep messages."""

ANSWER_S = 20.0
"""Longest wait for one peer, which may be fetching the data itself."""

ROUNDS = 3
"""So often all peers are asked."""

PATIENCE_S = 300.0
"""And so long, for a new message, while one of them cannot be reached or is still fetching it."""

WAITING_MAX = 16
"""Requests of one peer that may wait for data that is being fetched. More get `NOT_YET` at once."""

NOT_HERE, NOT_YET = 404, 503

K = TypeVar("K")
V = TypeVar("V")


class _Kept(NamedTuple):
    data: bytes
    author: PeerId
    expires_s: float


class LargeData:
    """Keeps large data for others, and fetches it.

    Attributes:
        counts: what happened.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        route: Route,
        is_closed: Callable[[TopicId], bool] = lambda topic: False,
        may_read: Callable[[TopicId, PeerId], bool] = lambda topic, peer: True,
    ) -> None:
        """Answer others from now on. Data belongs to a topic, and `may_read` decides which peers get it."""
        self.counts: Counter[str] = Counter()
        self._route, self._may_read = route, may_read
        self._served: set[bytes] = set()
        self._kept: dict[bytes, dict[TopicId, _Kept]] = {}
        self._by_author: dict[tuple[TopicId, PeerId], dict[bytes, None]] = {}
        """Hashes, oldest first."""
        self._quota = Quota(KEPT_BYTES_MAX, is_closed)
        self._fetching: dict[bytes, dict[TopicId, asyncio.Event]] = {}
        self._waiting: Counter[PeerId] = Counter()
        endpoint.on_request(COMMAND, self._asked)

    def keep(self, data: bytes, topic: TopicId = b"", author: PeerId = 0) -> Reference:
        """Have it for others. Returns what a message says in its place. Author 0 is this gateway."""
        key = blake3.blake3(data).digest()
        if topic in self._kept.get(key, ()):
            self._forget(key, topic)
        self._kept.setdefault(key, {})[topic] = _Kept(data, author, time.monotonic() + KEPT_S)
        self._by_author.setdefault((topic, author), {})[key] = None
        self._quota.add(topic, author, len(data))
        while largest := self._quota.to_evict():
            self._forget(next(iter(self._by_author[largest])), largest[0])
        return Reference(key, len(data))

    def was_served(self, key: bytes) -> bool:
        """Whether somebody has fetched this from us."""
        return key in self._served

    async def get(
        self, reference: Reference, peers: Iterable[PeerId], patience_s: float, topic: TopicId = b"", author: PeerId = 0
    ) -> bytes | None:
        """The data, if one of these peers has it. What other topics have is not used: they may be closed."""
        key, size_bytes = reference
        if size_bytes > DATA_BYTES_MAX + SEAL_BYTES:
            return None
        while topic in self._fetching.get(key, ()):
            await self._fetching[key][topic].wait()
        if topic in self._kept.get(key, ()):
            return self._kept[key][topic].data
        done = self._fetching.setdefault(key, {})[topic] = asyncio.Event()
        try:
            asked, until_s = dict.fromkeys(peers), time.monotonic() + patience_s
            for turn in count(1):
                all_answered = True
                for peer in asked:
                    try:
                        data = await self._ask(peer, reference)
                    except RmbError as error:
                        data, all_answered = None, all_answered and error.code == NOT_HERE
                    if data is not None:
                        self.keep(data, topic, author)
                        return data
                if turn >= ROUNDS and (all_answered or time.monotonic() > until_s):
                    break
                await asyncio.sleep(min(turn / 4, 5.0))
            self.counts["not found"] += 1
            return None
        finally:
            _remove(self._fetching, key, topic)
            done.set()

    async def fill(
        self, topic: Topic, publication: Publication, peers: Sequence[PeerId], patience_s: float = 0.0
    ) -> Publication | None:
        """A publication with its data in it; nothing if nobody has that. The last of `peers` is its author."""
        if publication.reference is None:
            return publication
        author = peers[-1] if peers else 0
        data = await self.get(publication.reference, (*peers, *topic.neighbors), patience_s, topic.id, author)
        try:
            return None if data is None else publication._replace(data=topic.open(data), reference=None)
        except InvalidPayloadData:
            return None

    def sweep(self) -> None:
        """Forget what is too old."""
        now_s = time.monotonic()
        for (topic, _), keys in list(self._by_author.items()):
            while keys and self._kept[key := next(iter(keys))][topic].expires_s < now_s:
                self._forget(key, topic)

    async def _ask(self, peer: PeerId, reference: Reference) -> bytes | None:
        data = await self._route.ask(peer, COMMAND, reference.blake3, ANSWER_S)
        if len(data) == reference.size_bytes and blake3.blake3(data).digest() == reference.blake3:
            self.counts["fetched"] += 1
            return data
        self.counts["wrong"] += 1
        return None

    async def _asked(self, request: Arrival) -> Answer:
        request.settle()  # it may take a while; whoever misses the answer asks again
        return Answer(await self.serve(request.payload, request.source.twin))

    async def serve(self, key: bytes, peer: PeerId = 0) -> bytes:
        """The data with this hash, for a peer that may read one of the topics in which it was published.

        Raises:
            ErrorAnswer: it is not here. A peer that may not read it gets the same error.
        """
        fetching = self._readable(self._fetching, key, peer)
        if fetching is not None and self._waiting[peer] < WAITING_MAX:
            self._waiting[peer] += 1
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(ANSWER_S / 10):
                        await fetching.wait()
            finally:
                self._waiting -= Counter((peer,))
        kept = self._readable(self._kept, key, peer)
        if kept is None:
            raise ErrorAnswer(
                NOT_YET if self._readable(self._fetching, key, peer) else NOT_HERE, "this data is not here"
            )
        self.counts["sent"] += 1
        self._served.add(key)
        return kept.data

    def _readable(self, table: dict[bytes, dict[TopicId, V]], key: bytes, peer: PeerId) -> V | None:
        return next((value for topic, value in table.get(key, {}).items() if self._may_read(topic, peer)), None)

    def _forget(self, key: bytes, topic: TopicId) -> None:
        data, author, _ = self._kept[key][topic]
        self._quota.remove(topic, author, len(data))
        _remove(self._kept, key, topic)
        _remove(self._by_author, (topic, author), key)
        if key not in self._kept:
            self._served.discard(key)


def _remove(table: dict[K, dict[bytes, V]], outer: K, inner: bytes) -> None:
    del table[outer][inner]
    if not table[outer]:
        del table[outer]
