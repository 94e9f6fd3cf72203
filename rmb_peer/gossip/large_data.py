"""Data that is too large for the messages of a topic: these carry its hash, and whoever got one fetches the rest.

It is fetched from the neighbor that sent the message, so it travels the same tree, and only once over each link.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from itertools import count

import blake3

from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gossip.bundles import Route
from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.core.publication import Publication, Reference
from rmb_peer.gossip.core.tickets import SEAL_BYTES
from rmb_peer.gossip.membership import Topic
from rmb_peer.protocol.errors import InvalidPayloadData, RmbError

COMMAND = "rmb.topic.data"

DATA_BYTES_MAX = 1024 * 1024
"""Largest data of a publication."""

KEPT_BYTES_MAX, KEPT_S = 64 * 1024 * 1024, 600
"""What is kept for others; as long as neighbors keep messages."""

ANSWER_S = 20.0
"""Longest wait for one peer, which may be fetching the data itself."""

ROUNDS = 3
"""So often all peers are asked."""

PATIENCE_S = 300.0
"""And so long, for a new message, while one of them cannot be reached or is still fetching it."""

NOT_HERE, NOT_YET = 404, 503


class LargeData:
    """Keeps large data for others, and fetches it.

    Attributes:
        counts: what happened.
    """

    def __init__(self, endpoint: Endpoint, route: Route) -> None:
        """Answer others from now on."""
        self.counts: Counter[str] = Counter()
        self._route = route
        self._served: set[bytes] = set()
        self._kept: dict[bytes, tuple[bytes, float]] = {}
        self._kept_bytes = 0
        self._fetching: dict[bytes, asyncio.Event] = {}
        endpoint.on_request(COMMAND, self._asked)

    def keep(self, data: bytes) -> Reference:
        """Have it for others. Returns what a message says in its place."""
        key = blake3.blake3(data).digest()
        if self._kept.pop(key, None) is None:
            self._kept_bytes += len(data)
        self._kept[key] = data, time.monotonic() + KEPT_S
        while self._kept_bytes > KEPT_BYTES_MAX:
            self._forget(next(iter(self._kept)))
        return Reference(key, len(data))

    def was_served(self, key: bytes) -> bool:
        """Whether somebody has fetched this from us."""
        return key in self._served

    async def get(self, reference: Reference, peers: Iterable[PeerId], patience_s: float) -> bytes | None:
        """The data, if one of these peers has it."""
        key, size_bytes = reference
        if size_bytes > DATA_BYTES_MAX + SEAL_BYTES:
            return None
        while key in self._fetching:
            await self._fetching[key].wait()
        if key in self._kept:
            return self._kept[key][0]
        done = self._fetching[key] = asyncio.Event()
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
                        self.keep(data)
                        return data
                if turn >= ROUNDS and (all_answered or time.monotonic() > until_s):
                    break
                await asyncio.sleep(min(turn / 4, 5.0))
            self.counts["not found"] += 1
            return None
        finally:
            del self._fetching[key]
            done.set()

    async def fill(
        self, topic: Topic, publication: Publication, peers: Iterable[PeerId], patience_s: float = 0.0
    ) -> Publication | None:
        """A publication with its data in it; nothing if nobody has that."""
        if publication.reference is None:
            return publication
        data = await self.get(publication.reference, (*peers, *topic.neighbors), patience_s)
        try:
            return None if data is None else publication._replace(data=topic.open(data), reference=None)
        except InvalidPayloadData:
            return None

    def sweep(self) -> None:
        """Forget what is too old."""
        now_s = time.monotonic()
        while self._kept and next(iter(self._kept.values()))[1] < now_s:
            self._forget(next(iter(self._kept)))

    async def _ask(self, peer: PeerId, reference: Reference) -> bytes | None:
        data = await self._route.ask(peer, COMMAND, reference.blake3, ANSWER_S)
        if len(data) == reference.size_bytes and blake3.blake3(data).digest() == reference.blake3:
            self.counts["fetched"] += 1
            return data
        self.counts["wrong"] += 1
        return None

    async def _asked(self, request: Arrival) -> Answer:
        request.settle()  # it may take a while; whoever misses the answer asks again
        return Answer(await self.serve(request.payload))

    async def serve(self, key: bytes) -> bytes:
        """The data with this hash, for somebody who asks.

        Raises:
            ErrorAnswer: it is not here.
        """
        if key in self._fetching:
            with suppress(TimeoutError):
                async with asyncio.timeout(ANSWER_S / 10):
                    await self._fetching[key].wait()
        if key not in self._kept:
            raise ErrorAnswer(NOT_YET if key in self._fetching else NOT_HERE, "this data is not here")
        self.counts["sent"] += 1
        self._served.add(key)
        return self._kept[key][0]

    def _forget(self, key: bytes) -> None:
        self._served.discard(key)
        self._kept_bytes -= len(self._kept.pop(key)[0])
