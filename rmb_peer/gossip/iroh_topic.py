"""One topic of iroh-gossip, in a swarm of its nodes."""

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
from rmb_peer.gossip.iroh_nodes import ALPN, IrohNodes, packed, unpacked
from rmb_peer.gossip.swarm import Swarm
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.pasted import words_of
from rmb_peer.runtime.tasks import Stopped, until_stopped

WAITING_MAX = 16_384
"""Messages that wait to be read; then the oldest go."""

TAKE_MAX = 256
"""Messages that are read at once."""

PATIENCE_S = 5.0
"""For so long we wait for a neighbor that takes nothing. Then its queue runs over, and it counts as lost."""

GOODBYE_S = 0.2
"""How long we stay after leaving. Estimate."""


class IrohTopic:
    """Say something, and take what others say.

    Attributes:
        missed: messages that were not read in time.
        neighbors: nodes that we exchange messages with.
        changed: hears when one comes or goes.
    """

    def __init__(self, topic: TopicId, socket: Socket, tasks: asyncio.TaskGroup) -> None:
        """See `open_iroh_topic`."""
        self.missed = 0
        self.neighbors: set[PeerId] = set()
        self.changed: Callable[[PeerId], None] = lambda peer: None
        self._congested_since_s: float | None = None
        self._topic, self._socket = topic, socket
        self._nodes = IrohNodes(socket, tasks)
        node = GossipNode(peer_of_key(socket.key), Profile.iroh(), random.SystemRandom())
        self._swarm = Swarm(node, self._nodes, self)
        self._nodes.received, self._nodes.lost = self._swarm.received, self._swarm.lost
        self._nodes.is_neighbor = self.neighbors.__contains__
        self._heard: asyncio.Queue[bytes] = asyncio.Queue(WAITING_MAX)

    @property
    def address(self) -> Address:
        """By which other nodes join us."""
        return self._socket.address()

    @property
    def ticket(self) -> str:
        """The same with the topic, as one word."""
        return ticket_text(self._topic, [self.address])

    async def say(self, data: bytes) -> None:
        """Say something to everybody, when there is a neighbor to take it. Equal data within 90 seconds counts once.

        Raises:
            MessageTooLarge: nodes of iroh-gossip take at most 4 KiB.
        """
        while not self.neighbors or self._is_ahead():  # noqa: ASYNC110 - the queues of all links, and the time
            await asyncio.sleep(0.01 if self.neighbors else 0.1)
        if not self._swarm.node.has_seen(self._topic, content_id(data)):  # a repeat would only tear the tree (W6)
            self._swarm.broadcast(self._topic, data)

    def _is_ahead(self) -> bool:
        now_s = asyncio.get_running_loop().time()
        self._congested_since_s = (self._congested_since_s or now_s) if self._nodes.is_congested else None
        return self._congested_since_s is not None and now_s < self._congested_since_s + PATIENCE_S

    async def take(self) -> list[bytes]:
        """What others have said, waiting for the first."""
        first = await self._heard.get()
        return [first, *(self._heard.get_nowait() for _ in range(min(TAKE_MAX - 1, self._heard.qsize())))]

    def happened(self, topic: TopicId, event: TopicEvent) -> None:
        """See `Listener`."""
        if type(event) is Delivered:
            if self._heard.full():
                self._heard.get_nowait()
                self.missed += 1
            self._heard.put_nowait(event.payload)
        elif isinstance(event, NeighborUp | NeighborDown):
            (self.neighbors.add if type(event) is NeighborUp else self.neighbors.discard)(event.peer)
            self.changed(event.peer)

    async def run(self, peers: Sequence[Address]) -> None:
        """Take part until cancelled."""
        self._swarm.reachable_at(self._nodes.own_data)
        for peer in peers:
            self._nodes.named(peer_of_key(peer.key), peer.addresses, peer.relay)
        self._swarm.join(self._topic, tuple(peer_of_key(peer.key) for peer in peers))
        try:
            await self._nodes.run()
        finally:
            self._swarm.close()


@asynccontextmanager
async def open_iroh_topic(
    topic: TopicId,
    peers: Sequence[Address],
    *,
    seed: bytes,
    listen: str = ":0",
    relays: Sequence[str] = (),
    alpn: bytes = ALPN,
) -> AsyncIterator[IrohTopic]:
    """Take part in a topic, and leave it in the end.

    Args:
        topic: 32 bytes.
        peers: nodes that take part; none to be the first.
        seed, listen, relays, alpn: as for `open_endpoint`.

    Raises:
        CannotListen: the socket cannot be had.
    """
    async with open_one_way(seed, listen, relays, alpn) as socket, until_stopped() as tasks:
        made = IrohTopic(topic, socket, tasks)
        running = tasks.create_task(made.run(peers))
        try:
            yield made
        finally:
            running.cancel()
            await asyncio.sleep(GOODBYE_S)  # what was said last, and that we leave
        raise Stopped


def ticket_text(topic: TopicId, nodes: Sequence[Address]) -> str:
    """A ticket as programs on iroh-gossip write it (spec gossip 4.3)."""
    return to_base32(
        postcard.encode_ticket(postcard.SwarmTicket(topic, tuple((one.key, packed(one)) for one in nodes)))
    )


def read_ticket(text: str) -> tuple[TopicId, list[Address]]:
    """The inverse, for pasted text. It has no prefix or checksum, so only a command may precede it, and no word follow.

    Raises:
        ValueError: it is none.
    """
    words = words_of(text)
    start = max((at + 1 for at, word in enumerate(words) if word.lower() in ("join", "ticket")), default=0)
    try:
        topic, nodes = postcard.decode_ticket(from_base32("".join(words[start:])))
    except (ValueError, InvalidPayloadData):
        raise ValueError("this is no ticket of iroh-gossip, or only a part of one") from None
    return topic, [unpacked(*node) for node in nodes]
