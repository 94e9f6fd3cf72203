"""Client that publishes and subscribes to one topic in a swarm of iroh-gossip nodes."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.peers import peer_of_key
from rmb_peer.direct.one_way import Socket, open_one_way
from rmb_peer.gossip.core import postcard
from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.events import Delivered, NeighborDown, NeighborUp, TopicEvent
from rmb_peer.gossip.core.identity import content_id
from rmb_peer.gossip.core.messages import PeerId, TopicId
from rmb_peer.gossip.core.node import GossipNode
from rmb_peer.gossip.core.tickets import from_base32, to_base32
from rmb_peer.gossip.iroh_nodes import ALPN, IrohCarrier, packed, unpacked
from rmb_peer.gossip.swarm import Swarm
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.pasted import words_of
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped

WAITING_MAX = 16_384
"""Maximum number of received messages that wait for `IrohSubscription.take`. On overflow the oldest is dropped."""

TAKE_MAX = 256
"""Maximum number of messages that one call of `IrohSubscription.take` returns."""

CONGESTION_TIMEOUT_S = 5.0
"""Longest time that publishing waits for a directly connected peer (neighbor) that reads too slowly.

After that, the peer's send queue overflows and the peer is reported as lost.
"""


GOODBYE_S = 0.2
"""Seconds for which the QUIC socket stays open after leaving a topic, so that the last messages are sent.

The value is an estimate.
"""


class IrohSubscription:
    """A subscription to one iroh-gossip topic, through which messages are published and received.

    Attributes:
        missed: number of messages dropped because they were not read in time.
        neighbors: the nodes with which this one exchanges the topic's messages directly.
        changed: called when a neighbor is added or removed.
    """

    def __init__(
        self, topic: TopicId, socket: Socket, tasks: asyncio.TaskGroup, changed: Callable[[PeerId], None]
    ) -> None:
        self.missed = 0
        self.neighbors: set[PeerId] = set()
        self.changed = changed
        self._congested_since_s: float | None = None
        self._topic = topic
        self._socket = socket
        self._nodes = IrohCarrier(
            socket,
            tasks,
            received=lambda peer, message: self._swarm.received(peer, message),
            lost=lambda peer: self._swarm.lost(peer),
            is_neighbor=self.neighbors.__contains__,
        )
        node = GossipNode(peer_of_key(socket.key), Profile.iroh(), random.SystemRandom())
        self._swarm: Swarm = Swarm(node, self._nodes, self)
        self._received: asyncio.Queue[bytes] = asyncio.Queue(WAITING_MAX)

    @property
    def address(self) -> Address:
        """The address through which other nodes can join this one."""
        return self._socket.address()

    @property
    def ticket(self) -> str:
        """An iroh-gossip ticket that contains the topic id and this node's address."""
        return ticket_text(self._topic, [self.address])

    async def say(self, data: bytes) -> None:
        """Publish data to the topic, waiting until there is a neighbor. Equal data within 90 seconds is sent once.

        Raises:
            MessageTooLarge: iroh-gossip nodes accept at most 4 KiB.
        """
        while not self.neighbors or self._should_wait():  # noqa: ASYNC110 - polls all link queues and the clock
            await asyncio.sleep(0.01 if self.neighbors else 0.1)
        if not self._swarm.node.has_seen(self._topic, content_id(data)):  # a duplicate would prune the tree (W6)
            self._swarm.broadcast(self._topic, data)

    def _should_wait(self) -> bool:
        now_s = asyncio.get_running_loop().time()
        self._congested_since_s = (self._congested_since_s or now_s) if self._nodes.is_congested else None
        return self._congested_since_s is not None and now_s < self._congested_since_s + CONGESTION_TIMEOUT_S

    async def take(self) -> list[bytes]:
        """Wait for a message, and return up to `TAKE_MAX` received payloads."""
        first = await self._received.get()
        return [first, *(self._received.get_nowait() for _ in range(min(TAKE_MAX - 1, self._received.qsize())))]

    def happened(self, topic: TopicId, event: TopicEvent) -> None:
        """Queue a received message for `take`, or update the set of directly connected peers, depending on `event`."""
        if type(event) is Delivered:
            if self._received.full():
                self._received.get_nowait()
                self.missed += 1
            self._received.put_nowait(event.payload)
        elif isinstance(event, NeighborUp | NeighborDown):
            (self.neighbors.add if type(event) is NeighborUp else self.neighbors.discard)(event.peer)
            self.changed(event.peer)

    async def run(self, peers: Sequence[Address]) -> None:
        """Join the topic through the bootstrap `peers`, and stay in it until cancelled."""
        self._swarm.reachable_at(self._nodes.own_data)
        for peer in peers:
            self._nodes.named(peer_of_key(peer.key), peer.addresses, peer.relay)
        self._swarm.join(self._topic, tuple(peer_of_key(peer.key) for peer in peers))
        try:
            await self._nodes.run()
        finally:
            self._swarm.close()


@asynccontextmanager
async def join_iroh_topic(
    topic: TopicId,
    peers: Sequence[Address],
    *,
    changed: Callable[[PeerId], None],
    seed: bytes,
    listen: str = ":0",
    relays: Sequence[str] = (),
    alpn: bytes = ALPN,
) -> AsyncIterator[IrohSubscription]:
    """Join an iroh-gossip topic for the duration of the context.

    Args:
        topic: the topic id, 32 bytes.
        peers: bootstrap nodes; empty for the first node.
        changed: called when a neighbor is added or removed.
        seed, listen, relays, alpn: as for `open_endpoint`.

    Raises:
        CannotListen: the socket cannot be bound.
    """
    async with open_one_way(seed, listen, relays, alpn) as socket, until_stopped() as tasks:
        made = IrohSubscription(topic, socket, tasks, changed)
        running = tasks.create_task(made.run(peers))
        try:
            yield made
        finally:
            running.cancel()
            await asyncio.sleep(GOODBYE_S)  # lets the last messages and the Disconnect go out
        raise Stopped


def ticket_text(topic: TopicId, nodes: Sequence[Address]) -> str:
    """Return an iroh-gossip ticket: a base32 string with a topic id and the addresses of nodes through which others can
    join that topic (spec gossip 4.3).
    """
    return to_base32(
        postcard.encode_ticket(postcard.SwarmTicket(topic, tuple((one.key, packed(one)) for one in nodes)))
    )


def read_ticket(text: str) -> tuple[TopicId, list[Address]]:
    """Parse a pasted iroh-gossip ticket (the string needed to join a topic) into its topic id and node addresses.

    Text up to the last word `join` or `ticket`, such as a pasted command line, is ignored. All remaining words are read
    as the ticket, because it has no prefix or checksum by which to find it.

    Raises:
        ValueError: the text is not a valid ticket.
    """
    words = words_of(text)
    start = max((at + 1 for at, word in enumerate(words) if word.lower() in ("join", "ticket")), default=0)
    try:
        topic, nodes = postcard.decode_ticket(from_base32("".join(words[start:])))
    except (ValueError, InvalidPayloadData):
        raise ValueError("the iroh-gossip ticket is invalid or incomplete") from None
    return topic, [unpacked(*node) for node in nodes]
