"""Messages of topics to and from nodes of iroh-gossip: one-way streams over QUIC (docs/protocol/gossip.md, 4.3)."""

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
from rmb_peer.direct.greeting import DIAL_S
from rmb_peer.direct.one_way import Connection, Knock, Socket
from rmb_peer.direct.quic import FrameReader, FrameWriter
from rmb_peer.gossip.core import postcard
from rmb_peer.gossip.core.messages import TOPIC_BYTES, Message, PeerId, TopicId
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.runtime.address import address_text, parse_address
from rmb_peer.runtime.lru import Lru

ALPN = b"/iroh-gossip/1"

MESSAGE_BYTES_MAX = 4096
"""As nodes of iroh-gossip have it by default (spec gossip 2.3)."""

WAITING_MAX = 8192
"""Messages that wait for one peer. With more it counts as lost."""

CLOSE_S = 5.0
"""Longest wait until a peer has what we said before we leave it."""

AHEAD_MAX = 256
"""With so many waiting for one peer, whoever speaks here should wait."""

GUESTS_MAX = 256
"""Connections that others have made. Further ones are sent away."""

GUEST_S = 30.0
"""A connection is closed when its peer is no neighbor after this time."""

ADDRESSES_MAX = 1024

LINKS_MAX = 512
"""With this many links no further peer is dialled. Shuffles can name any number of peers to contact."""

STREAMS_MAX = 64
"""Outgoing streams on one link; with more it is closed. Each topic that the peer names gets a stream."""


@dataclass(slots=True, eq=False)
class _Link:
    """What goes to one peer. `None` in the queue: close it when all has left."""

    connection: Connection | None = None
    older: Connection | None = None
    queue: asyncio.Queue[Message | None] = field(default_factory=lambda: asyncio.Queue(WAITING_MAX))

    def use(self, connection: Connection) -> None:
        """Speak on the newest connection: the older one may be of a program that was killed.

        That one stays open, because two that have dialled each other may each speak on another one.
        """
        if self.older is not None:
            self.older.close()
        self.older, self.connection = self.connection, connection


class IrohNodes:
    """The carrier of topics of iroh-gossip.

    Attributes:
        counts: what was dropped, and why.
        received, lost: set them before `run`: a message came; a peer cannot be reached.
        is_neighbor: likewise.
    """

    def __init__(self, socket: Socket, tasks: asyncio.TaskGroup) -> None:
        """`tasks` owns all connections."""
        self.counts: Counter[str] = Counter()
        self.received: Callable[[PeerId, Message], None] = lambda peer, message: None
        self.lost: Callable[[PeerId], None] = lambda peer: None
        self.is_neighbor: Callable[[PeerId], bool] = lambda peer: True
        self._guests = 0
        self._socket, self._tasks = socket, tasks
        self._links: dict[PeerId, _Link] = {}
        self._addresses: Lru[PeerId, Address] = Lru(ADDRESSES_MAX)

    @property
    def own_data(self) -> bytes:
        """How others reach us, as peer data."""
        return postcard.encode_address(packed(self._socket.address()))

    @property
    def is_congested(self) -> bool:
        """Whether a peer takes less than it is sent."""
        return any(link.queue.qsize() > AHEAD_MAX for link in self._links.values())

    async def run(self) -> None:
        """Let others in until cancelled."""
        async for knock in self._socket.knocks():
            if self._guests < GUESTS_MAX:
                self._guests += 1
                self._tasks.create_task(self._let_in(knock))
            else:
                await knock.refuse()

    def named(self, peer: PeerId, addresses: tuple[str, ...], relay: str = "") -> None:
        """The operator says where a peer is. Only the operator's own relays are used; by default the first."""
        relays = self._socket.relays
        relay = relay if relay in relays else next(iter(relays), "")
        self._addresses.put(peer, Address(peer.to_bytes(KEY_BYTES), addresses, relay))

    def learn(self, peer: PeerId, data: bytes) -> None:
        """See `Carrier`. Others wrote it, so not every address is dialled (`Address.dialled_from`)."""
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
        """See `Carrier`."""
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
        """See `Carrier`."""
        link = self._links.pop(peer, None)
        if link is not None:
            try:
                link.queue.put_nowait(None)
            except asyncio.QueueFull:
                self._drop(peer, link)

    # --- inside -------------------------------------------------------------------------------------------------------

    def _open(self, peer: PeerId) -> _Link:
        link = self._links[peer] = _Link()
        self._tasks.create_task(self._speak(peer, link))
        return link

    def _drop(self, peer: PeerId, link: _Link) -> None:
        """A peer is lost, unless there is another link to it by now."""
        for connection in filter(None, (link.connection, link.older)):
            connection.close()
        while not link.queue.empty():
            link.queue.get_nowait()
        link.queue.put_nowait(None)  # ends `_speak`
        if self._links.get(peer) is link:
            del self._links[peer]
            self.lost(peer)

    async def _let_in(self, knock: Knock) -> None:
        try:
            with suppress(NoDirectLink):
                connection = await knock.accept()
                peer = peer_of_key(connection.key)
                link = self._links.get(peer) or self._open(peer)
                link.use(connection)
                await self._hear(peer, link, connection)
        finally:
            self._guests -= 1

    async def _speak(self, peer: PeerId, link: _Link) -> None:
        """Send what is queued: a stream for each topic, which begins with the topic."""
        streams: dict[tuple[Connection, TopicId], FrameWriter] = {}
        if link.connection is None:
            await self._dial(peer, link)
        ends = False
        while not ends and link.connection is not None:
            messages = [await link.queue.get(), *(link.queue.get_nowait() for _ in range(link.queue.qsize()))]
            ends, connection = None in messages, link.connection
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
            self._tasks.create_task(self._hear(peer, link, connection))

    async def _hear(self, peer: PeerId, link: _Link, connection: Connection) -> None:
        """Read what a peer says until the connection ends."""
        looking = asyncio.get_running_loop().call_later(GUEST_S, self._drop_stranger, peer, link)
        try:
            async for stream in connection.streams():
                self._tasks.create_task(self._read(peer, stream))
        finally:
            looking.cancel()
        if link.connection is connection:
            self._drop(peer, link)

    def _drop_stranger(self, peer: PeerId, link: _Link) -> None:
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
    """An address as peer data and tickets hold it."""
    sockets = tuple((ipaddress.ip_address(host).packed, port) for host, port in map(parse_address, address.addresses))
    return postcard.Address(address.relay or None, sockets)


def unpacked(key: bytes, said: postcard.Address) -> Address:
    """The inverse."""
    texts = tuple(address_text(str(ipaddress.ip_address(ip)), port) for ip, port in said.sockets)
    return Address(key, texts, said.relay or "")
