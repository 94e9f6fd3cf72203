"""Which topics we take part in, and with whom: joins and leaves them, finds neighbors and remembers them."""

import asyncio
import logging
import os
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from rmb_peer.gossip.closed import ClosedTopics
from rmb_peer.gossip.core.events import NeighborDown, NeighborUp
from rmb_peer.gossip.core.messages import PeerId, Stamp, TopicId
from rmb_peer.gossip.core.tickets import NONCE_BYTES, TopicKeys
from rmb_peer.gossip.incarnations import Claims
from rmb_peer.gossip.search import PeerSearch
from rmb_peer.gossip.store import Position, TopicStore
from rmb_peer.gossip.subscribers import Subscriber
from rmb_peer.gossip.swarm import Swarm
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import end_tasks

TOPICS_MAX = 1000
"""Topics at once. Estimate."""

TOO_MANY_TOPICS = f"this gateway takes part in {TOPICS_MAX} topics already"

KEPT_S = 600
"""For so long after a publication we stay in a topic without subscribers: as long as neighbors keep messages."""

_LOG = get_logger("topics")


@dataclass(slots=True, eq=False)
class Topic:
    """A topic that we take part in.

    Attributes:
        name, id: what programs and gateways call it.
        keys: of its ticket.
        named: the twins that a program has last named.
        stays_until_s: without subscribers it is left then (monotonic).
        search, searching: looks for neighbors.
        subscribers: by list.
        neighbors: peers that we exchange messages with.
        positions: by author, the last that subscribers were given; the one that was silent longest comes first.
        counts: what happened.
        claims: limits how often neighbors make us start a new incarnation.
    """

    name: str
    id: TopicId
    keys: TopicKeys | None = None
    named: frozenset[PeerId] = frozenset()
    stays_until_s: float = 0.0
    search: PeerSearch = field(init=False)
    searching: asyncio.Task[None] = field(init=False)
    subscribers: dict[str, Subscriber] = field(default_factory=dict)
    neighbors: dict[PeerId, None] = field(default_factory=dict)
    positions: dict[PeerId, Position] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)
    claims: Claims = field(default_factory=Claims)

    @property
    def said(self) -> int:
        """Publications of all authors since we take part."""
        return self.counts["published"] + self.counts["received"]

    def seal(self, content: bytes) -> bytes:
        """Content as it travels: encrypted, if the topic has a ticket."""
        return content if self.keys is None else self.keys.seal(content, os.urandom(NONCE_BYTES))

    def open(self, content: bytes) -> bytes:
        """The inverse.

        Raises:
            InvalidPayloadData: it was not sealed with the ticket.
        """
        return content if self.keys is None else self.keys.open(content)


class Membership:
    """All our topics.

    Attributes:
        topics: by name.
        closed: which of them are closed, and how.
        counts_of_left: what happened in topics that we have left.
    """

    def __init__(
        self,
        swarm: Swarm,
        registry: CachedRegistry,
        store: TopicStore,
        me: PeerId,
        peers: Sequence[PeerId],
        closed: ClosedTopics,
    ) -> None:
        """Begin without topics. `peers` are asked in every topic."""
        self.topics: dict[str, Topic] = {}
        self.closed = closed
        self.counts_of_left: Counter[str] = Counter()
        self._swarm, self._registry, self._store = swarm, registry, store
        self._me, self._peers = me, tuple(peers)
        self._by_id: dict[TopicId, Topic] = {}
        self._known: dict[str, tuple[PeerId, ...]] = {}
        """By topic: neighbors as the store has them."""
        self._positions: dict[str, dict[PeerId, Position]] = {}
        """The same for positions, in topics with a durable subscription."""

    async def recall(self) -> None:
        """Read neighbors and positions of an earlier run."""
        self._known = await self._store.neighbors()
        self._positions = await self._store.positions()

    def resume(self, name: str) -> None:
        """Before a topic is joined: fetch what was said meanwhile, also if the last run has not noted a position."""
        self._positions.setdefault(name, {})

    def is_full(self, name: str) -> bool:
        """Whether this would be one topic too many."""
        return name not in self.topics and len(self.topics) >= TOPICS_MAX

    def by_id(self, identity: TopicId) -> Topic | None:
        """One of our topics."""
        return self._by_id.get(identity)

    def neighbors(self) -> set[PeerId]:
        """In all topics."""
        return {peer for topic in self.topics.values() for peer in topic.neighbors}

    def join(self, name: str, via: Sequence[PeerId]) -> Topic:
        """Take part in a topic; ask these twins, too."""
        topic = self.topics.get(name)
        if topic is None:
            topic = self.topics[name] = Topic(name, self.closed.id_of(name), self.closed.keys_of(name))
            resume = None
            if name in self._positions:
                topic.positions |= self._positions[name]
                resume = tuple(Stamp(author, at.life, at.batch) for author, at in topic.positions.items())
            self._enter(topic, via, resume)
        elif not topic.neighbors and (others := tuple(twin for twin in via if twin not in topic.named)):
            topic.named = frozenset(via)  # the core repeats it; not with every publication
            self._swarm.join(topic.id, others)
        return topic

    def _enter(self, topic: Topic, via: Sequence[PeerId], resume: tuple[Stamp, ...] | None) -> None:
        known = (*self.closed.peers_of(topic.name), *self._peers, *self._known.get(topic.name, ()))
        peers = tuple(peer for peer in dict.fromkeys((*via, *known)) if peer != self._me)
        topic.named = frozenset(via)
        self._by_id[topic.id] = topic
        ask = partial(self._swarm.join, topic.id)
        # Who is alone wants all that it hears of later. Until the search has shown that, we name ourselves as a peer.
        alone = partial(ask, (self._me,), ())
        topic.search = PeerSearch(self._registry, self._me, ask, lambda: self.closed.members_of(topic.id), alone)
        topic.searching = asyncio.create_task(topic.search.run(topic.neighbors, asked=bool(peers)))
        ask(peers or (self._me,), resume)

    def _quit(self, topic: Topic) -> None:
        self._swarm.quit(topic.id)
        topic.searching.cancel()
        topic.neighbors.clear()
        del self._by_id[topic.id]

    def close_by(self, closed: ClosedTopics) -> list[Topic]:
        """Take new settings over. Returns the topics that were entered anew, because they have another ticket."""
        moved = {
            topic: tuple(topic.neighbors) for topic in self.topics.values() if closed.id_of(topic.name) != topic.id
        }
        for topic in moved:
            self._quit(topic)
        self.closed = closed
        for topic, neighbors in moved.items():
            topic.id, topic.keys = closed.id_of(topic.name), closed.keys_of(topic.name)
            self._enter(topic, neighbors, ())
        return list(moved)

    def changed(self, topic: Topic, change: NeighborUp | NeighborDown) -> None:
        """A neighbor came or went."""
        if type(change) is NeighborUp:
            topic.neighbors[change.peer] = None
        else:
            topic.neighbors.pop(change.peer, None)

    def leave_unused(self) -> None:
        """Leave topics in which nobody listens, and nobody has spoken for a while."""
        now_s = time.monotonic()
        for topic in [topic for topic in self.topics.values() if not topic.subscribers and topic.stays_until_s < now_s]:
            self._quit(topic)
            del self.topics[topic.name]
            self.counts_of_left += topic.counts
            event(_LOG, logging.DEBUG, "left a topic that nobody uses", topic=topic.name)

    def positions(self) -> dict[str, dict[PeerId, Position]]:
        """How far we are now, in topics with a durable subscription."""
        return {
            name: dict(topic.positions)
            for name, topic in self.topics.items()
            if any(subscriber.wants.durable for subscriber in topic.subscribers.values())
        }

    async def remember_positions(self, positions: dict[str, dict[PeerId, Position]]) -> None:
        """So that we go on there after a restart."""
        before, self._positions = self._positions, positions
        changed = {name: positions.get(name) for name in before | positions if before.get(name) != positions.get(name)}
        if changed:
            await self._store.keep_positions(changed)

    async def rewrite(self) -> None:
        """Write neighbors and positions again, after the store has lost them."""
        if self._known:
            await self._store.keep_neighbors(self._known)
        if self._positions:
            await self._store.keep_positions(self._positions)

    async def remember_neighbors(self) -> None:
        """So that we find back after a restart. Without neighbors the last ones stay."""
        now = {topic.name: tuple(topic.neighbors) for topic in self.topics.values() if topic.neighbors}
        changed = {name: peers for name, peers in now.items() if set(peers) != set(self._known.get(name, ()))}
        if changed:
            self._known |= changed
            await self._store.keep_neighbors(changed)

    async def close(self) -> None:
        """Say goodbye everywhere."""
        self._swarm.close()
        await end_tasks(topic.searching for topic in self.topics.values())
