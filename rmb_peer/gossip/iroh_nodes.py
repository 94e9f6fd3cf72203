"""Transport to iroh-gossip nodes, over unidirectional QUIC streams (docs/protocol/gossip.md, 4.3)."""

import asyncio
import ipaddress
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.peers import KEY_BYTES, peer_of_key
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.handshake import DIAL_S
from rmb_peer.direct.one_way import Connection, IncomingConnection, Socket
from rmb_peer.direct.quic import FrameReader, FrameWriter
from rmb_peer.gossip.core import postcard
from rmb_peer.gossip.core.messages import TOPIC_BYTES, Message, PeerId, TopicId
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.network.address import address_text, parse_address

ALPN = b"/iroh-gossip/1"

MESSAGE_BYTES_MAX = 4096
"""Maximum size in bytes of a message received from an iroh-gossip node; that library's default (spec gossip 2.3)."""

WAITING_MAX = 8192
"""Maximum number of gossip messages queued for sending to one peer. On overflow the peer is reported as unreachable."""

CLOSE_S = 5.0
"""Timeout for delivering the remaining messages to a peer before its connection is closed."""

AHEAD_MAX = 256
"""Length of a peer's send queue above which publishers should wait (backpressure)."""

GUESTS_MAX = 256
"""Maximum number of inbound connections. Further ones are refused."""

GUEST_S = 30.0
"""Seconds that a newly connected peer has to become our neighbor in a topic. Otherwise it is disconnected."""

ADDRESSES_MAX = 1024

LINKS_MAX = 512
"""Number of connected peers at which this node stops dialling further peers.

The limit is needed because other nodes can advertise any number of peers for us to contact.
"""

STREAMS_MAX = 64
"""Maximum number of outgoing QUIC streams to one peer; each topic uses one stream.

If more are needed, the peer is disconnected.
"""


@dataclass(slots=True, eq=False)
class _Link:
    """The connections to one peer, and the queue of messages to send to it.

    Queue `None` to close the link once the earlier messages have been sent.
    """

    connection: Connection | None = None
    older: Connection | None = None
    queue: asyncio.Queue[Message | None] = field(default_factory=lambda: asyncio.Queue(WAITING_MAX))

    def use(self, connection: Connection) -> None:
        """Use this new connection for all further messages to the peer.

        The newest connection is preferred because the peer may have restarted. The previous one stays open: two peers
        that dialled each other may each send on a different connection. Any older one is closed.
        """
        if self.older is not None:
            self.older.close()
        self.older, self.connection = self.connection, connection


class IrohCarrier:
    """The `Carrier` that exchanges gossip messages with iroh-gossip nodes.

    Attributes:
        counts: dropped messages, by reason.
        received: called with each received message.
        lost: called when a peer is unreachable.
        is_neighbor: returns whether a peer is a neighbor.
    """

    def __init__(
        self,
        socket: Socket,
        tasks: asyncio.TaskGroup,
        *,
        received: Callable[[PeerId, Message], None],
        lost: Callable[[PeerId], None],
        is_neighbor: Callable[[PeerId], bool],
    ) -> None:
        """Create the transport that exchanges gossip messages with iroh-gossip nodes over the QUIC `socket`.

        The background tasks of all connections run in the task group `tasks`.
        """
        self.counts: Counter[str] = Counter()
        self.received = received
        self.lost = lost
        self.is_neighbor = is_neighbor
        self._inbound = 0
        self._socket = socket
        self._tasks = tasks
        self._links: dict[PeerId, _Link] = {}
        self._addresses: Lru[PeerId, Address] = Lru(ADDRESSES_MAX)

    @property
    def own_data(self) -> bytes:
        """This node's address, encoded in the form in which iroh-gossip advertises it to other nodes."""
        return postcard.encode_address(packed(self._socket.address()))

    @property
    def is_congested(self) -> bool:
        """Whether more than `AHEAD_MAX` messages wait to be sent to any one peer, in which case publishers should
        pause.
        """
        return any(link.queue.qsize() > AHEAD_MAX for link in self._links.values())

    async def run(self) -> None:
        """Accept inbound connections until cancelled."""
        async for knock in self._socket.knocks():
            if self._inbound < GUESTS_MAX:
                self._inbound += 1
                self._tasks.create_task(self._accept(knock))
            else:
                await knock.refuse()

    def named(self, peer: PeerId, addresses: tuple[str, ...], relay: str = "") -> None:
        """Record a peer's network addresses as given by the operator.

        `relay` is the iroh relay (a server for NAT traversal) through which to reach the peer. If this node is not
        configured with that relay, its first configured relay is used instead.
        """
        relays = self._socket.relays
        relay = relay if relay in relays else next(iter(relays), "")
        self._addresses.put(peer, Address(peer.to_bytes(KEY_BYTES), addresses, relay))

    def learn(self, peer: PeerId, data: bytes) -> None:
        """Record a peer's network address, which another node has advertised in `data`.

        The address is untrusted, so IP addresses that only this machine can reach, and iroh relays that the operator
        has not listed, are discarded.
        """
        try:
            said = postcard.decode_address(data) if data else postcard.Address(None, ())
        except InvalidPayloadData:
            self.counts["unreadable"] += 1
            return
        found = unpacked(peer.to_bytes(KEY_BYTES), said).dialled_from(
            self._socket.address().addresses, self._socket.relays
        )
        if found.addresses or found.relay:
            self._addresses.put(peer, found)

    def send(self, peer: PeerId, message: Message) -> None:
        """Queue a message for a peer, dialling the peer if there is no link."""
        link = self._links.get(peer)
        if link is None:
            if len(self._links) >= LINKS_MAX:
                self.counts["dropped"] += 1
                self.lost(peer)
                return
            link = self._open(peer)
        try:
            link.queue.put_nowait(message)
        except asyncio.QueueFull:
            self.counts["dropped"] += 1
            self._drop(peer, link)

    def leave(self, peer: PeerId) -> None:
        """Close the link to a peer once the queued messages are sent."""
        link = self._links.pop(peer, None)
        if link is not None:
            try:
                link.queue.put_nowait(None)
            except asyncio.QueueFull:
                self._drop(peer, link)

    # --- internals ---------------------------------------------------------------------------------------------------

    def _open(self, peer: PeerId) -> _Link:
        link = self._links[peer] = _Link()
        self._tasks.create_task(self._send_loop(peer, link))
        return link

    def _drop(self, peer: PeerId, link: _Link) -> None:
        """Close a link and report its peer as lost, unless the link has already been replaced or removed."""
        for connection in filter(None, (link.connection, link.older)):
            connection.close()
        while not link.queue.empty():
            link.queue.get_nowait()
        link.queue.put_nowait(None)  # stops the link's send loop
        if self._links.get(peer) is link:
            del self._links[peer]
            self.lost(peer)

    async def _accept(self, knock: IncomingConnection) -> None:
        try:
            with suppress(NoDirectLink):
                connection = await knock.accept()
                peer = peer_of_key(connection.key)
                link = self._links.get(peer) or self._open(peer)
                link.use(connection)
                await self._receive_loop(peer, link, connection)
        finally:
            self._inbound -= 1

    async def _send_loop(self, peer: PeerId, link: _Link) -> None:
        """Send the messages queued for `peer` until its link closes.

        Each topic has its own QUIC stream. The first frame of a stream is the topic id.
        """
        streams: dict[tuple[Connection, TopicId], FrameWriter] = {}
        if link.connection is None:
            await self._dial(peer, link)
        ends = False
        while not ends and link.connection is not None:
            messages = [await link.queue.get(), *(link.queue.get_nowait() for _ in range(link.queue.qsize()))]
            ends = None in messages
            connection = link.connection
            try:
                for topic, some in groupby(filter(None, messages), lambda message: message.topic):
                    frames = [postcard.encode(message.body) for message in some]
                    if (connection, topic) not in streams:
                        if len(streams) >= STREAMS_MAX:
                            self.counts["dropped"] += 1
                            ends = True
                            break
                        streams[connection, topic] = await connection.open()
                        frames.insert(0, topic)
                    await streams[connection, topic].write(frames)
            except NoDirectLink:
                ends = ends or connection is link.connection
        with suppress(TimeoutError, NoDirectLink):
            async with asyncio.timeout(CLOSE_S):
                for stream in reversed(streams.values()):
                    await stream.finish()
        self._drop(peer, link)

    async def _dial(self, peer: PeerId, link: _Link) -> None:
        with suppress(NoDirectLink, TimeoutError):
            async with asyncio.timeout(DIAL_S):
                connection = await self._socket.dial(self._addresses.get(peer) or Address(peer.to_bytes(KEY_BYTES)))
            link.use(connection)
            self._tasks.create_task(self._receive_loop(peer, link, connection))

    async def _receive_loop(self, peer: PeerId, link: _Link, connection: Connection) -> None:
        """Read a peer's incoming streams until the connection closes."""
        timer = asyncio.get_running_loop().call_later(GUEST_S, self._drop_unless_neighbor, peer, link)
        try:
            async for stream in connection.streams():
                self._tasks.create_task(self._read(peer, stream))
        finally:
            timer.cancel()
        if link.connection is connection:
            self._drop(peer, link)

    def _drop_unless_neighbor(self, peer: PeerId, link: _Link) -> None:
        if not self.is_neighbor(peer):
            self._drop(peer, link)

    async def _read(self, peer: PeerId, stream: FrameReader) -> None:
        topic: TopicId | None = None
        async for frame in stream.frames(MESSAGE_BYTES_MAX):
            if topic is None:
                topic = frame
                if len(topic) != TOPIC_BYTES:
                    self.counts["unreadable"] += 1
                    return
                continue
            try:
                body = postcard.decode(frame)
            except InvalidPayloadData:
                self.counts["unreadable"] += 1
                return
            self.received(peer, Message(topic, body))


def packed(address: Address) -> postcard.Address:
    """Convert a node's IP addresses, ports and iroh relay to the form in which iroh-gossip advertises them to other
    nodes and writes them into tickets.
    """
    sockets = tuple((ipaddress.ip_address(host).packed, port) for host, port in map(parse_address, address.addresses))
    return postcard.Address(address.relay or None, sockets)


def unpacked(key: bytes, said: postcard.Address) -> Address:
    """Build a dialable `Address` from a node's public key and the IP addresses, ports and iroh relay that iroh-gossip
    advertises for that node (`said`).
    """
    texts = tuple(address_text(str(ipaddress.ip_address(ip)), port) for ip, port in said.sockets)
    return Address(key, texts, said.relay or "")
