"""The wire format of iroh-gossip, the iroh library's pub/sub protocol (spec gossip 4.3).

Message bodies are encoded without their topic id, in postcard, a compact binary format from Rust.

A peer id is the public key read as an integer, as in `rmb_peer/direct/core/peers.py`.
"""

from collections.abc import Callable
from typing import NamedTuple, TypeVar

from rmb_peer.gossip.core.identity import CONTENT_ID_BYTES
from rmb_peer.gossip.core.messages import (
    ROUND_MAX,
    TOPIC_BYTES,
    Announcement,
    Body,
    Disconnect,
    ForwardJoin,
    Gossip,
    Graft,
    IHave,
    Join,
    Neighbor,
    PeerId,
    PeerInfo,
    Priority,
    Prune,
    Shuffle,
    ShuffleReply,
)
from rmb_peer.protocol.errors import InvalidPayloadData

KEY_BYTES = 32
ENTRIES_MAX = 1024
"""Maximum length that a list in a received iroh-gossip message may declare.

A valid message has room for far fewer entries.
"""

_SWARM = 0
_GOSSIP = 1
_RELAY = 0
_IP = 1
_CUSTOM = 2
_U64_MAX = 2**64 - 1

T = TypeVar("T")


class Address(NamedTuple):
    """How to reach a node of the iroh peer-to-peer library, as that node advertises it in gossip messages.

    Attributes:
        relay: URL of an iroh relay.
        sockets: packed IP addresses with their ports.
    """

    relay: str | None
    sockets: tuple[tuple[bytes, int], ...]


class SwarmTicket(NamedTuple):
    """An iroh-gossip ticket: a topic id, and the keys and addresses of nodes through which to join."""

    topic: bytes
    nodes: tuple[tuple[bytes, Address], ...]


# --- writing ----------------------------------------------------------------------------------------------------------


def encode(body: Body) -> bytes:
    """Encode a message body in the iroh-gossip wire format.

    Raises:
        TypeError: iroh-gossip has no such message.
    """
    match body:
        case Join(data):
            return b"\0\0" + _some(data)
        case ForwardJoin(peer, ttl):
            return b"\0\x01" + _info(peer) + varint(ttl)
        case Shuffle(origin, nodes, ttl):
            return b"\0\x02" + _key(origin) + _list(list(map(_info, nodes))) + varint(ttl)
        case ShuffleReply(nodes):
            return b"\0\x03" + _list(list(map(_info, nodes)))
        case Neighbor(priority, data):
            return b"\0\x04" + bytes([priority]) + _some(data)
        case Disconnect(alive):
            return b"\0\x05" + bytes([alive, 0])
        case Gossip(bytes(key), content, hops):
            scope = b"\x01" if hops is None else b"\0" + varint(hops)
            return b"\x01\0" + key + varint(len(content)) + content + scope
        case Prune():
            return b"\x01\x01"
        case Graft(None, hops):
            return b"\x01\x02\0" + varint(hops)
        case Graft(bytes(key), hops):
            return b"\x01\x02\x01" + key + varint(hops)
        case IHave(entries):
            return b"\x01\x03" + _list([bytes(key) + varint(hops) for key, hops in entries if isinstance(key, bytes)])
    raise TypeError(f"{type(body).__name__} is not an iroh-gossip message")


def largest_size(message: Gossip) -> int:
    """Return the size in bytes to compare with the message size limit: the encoded size of `message` plus one.

    The extra byte is added because iroh-gossip nodes keep messages strictly below the limit. The result is valid for up
    to 127 hops.
    """
    return len(encode(message)) + 1


def encode_address(address: Address) -> bytes:
    """Encode a node's relay URL and IP addresses as the bytes that iroh-gossip messages carry to describe a peer."""
    url = b"\0" if address.relay is None else b"\x01" + varint(len(address.relay)) + address.relay.encode()
    return url + _list([_socket(*each) for each in address.sockets])


def encode_ticket(ticket: SwarmTicket) -> bytes:
    """Encode an iroh-gossip ticket: a topic id, and the nodes through which to join that topic."""
    nodes = []
    for key, (relay, sockets) in ticket.nodes:
        ways = [] if relay is None else [bytes([_RELAY]) + varint(len(relay.encode())) + relay.encode()]
        nodes.append(key + _list(ways + [bytes([_IP]) + _socket(*each) for each in sockets]))
    return ticket.topic + _list(nodes)


def _socket(ip: bytes, port: int) -> bytes:
    return bytes([len(ip) == 16]) + ip + varint(port)


def varint(number: int) -> bytes:
    """Encode an unsigned integer as a varint: seven bits per byte, least significant first."""
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def _some(data: bytes | None) -> bytes:
    return b"\0" if data is None else b"\x01" + varint(len(data)) + data


def _key(peer: PeerId) -> bytes:
    return peer.to_bytes(KEY_BYTES)


def _info(info: PeerInfo) -> bytes:
    return _key(info.id) + _some(info.data)


def _list(items: list[bytes]) -> bytes:
    return varint(len(items)) + b"".join(items)


# --- reading ----------------------------------------------------------------------------------------------------------


def decode(frame: bytes) -> Body:
    """Decode a message body from the iroh-gossip wire format.

    Raises:
        InvalidPayloadData: the frame is malformed.
    """
    reader = _Reader(frame)
    family, kind = reader.take(2)
    body = _READERS.get((family, kind), _unknown)(reader)
    reader.end()
    return body


def decode_address(data: bytes) -> Address:
    """Decode a node's relay URL and IP addresses from the bytes that iroh-gossip messages carry to describe a peer.

    Raises:
        InvalidPayloadData: the data is malformed.
    """
    reader = _Reader(data)
    return Address(reader.url() if reader.flag() else None, reader.items(reader.socket))


def decode_ticket(data: bytes) -> SwarmTicket:
    """Decode an iroh-gossip ticket, which lists a topic id and the nodes through which to join that topic.

    Of each node's addresses, only its IP addresses and its last relay URL are kept.

    Raises:
        InvalidPayloadData: the ticket is malformed.
    """
    reader = _Reader(data)

    def node() -> tuple[bytes, Address]:
        key = reader.take(KEY_BYTES)
        relay = None
        sockets = []
        for _ in range(reader.number(ENTRIES_MAX)):
            kind = reader.number(_CUSTOM)
            if kind == _RELAY:
                relay = reader.url()
            elif kind == _IP:
                sockets.append(reader.socket())
            else:
                reader.number()
                reader.blob()
        return key, Address(relay, tuple(sockets))

    ticket = SwarmTicket(reader.take(TOPIC_BYTES), reader.items(node))
    reader.end()
    return ticket


class _Reader:
    """Sequential reader of values from bytes in postcard, the binary serialisation format that iroh-gossip uses."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def take(self, count: int) -> bytes:
        taken = self._data[self._at : self._at + count]
        if len(taken) < count:
            raise InvalidPayloadData("gossip: truncated message")
        self._at += count
        return taken

    def number(self, most: int = _U64_MAX) -> int:
        value = shift = 0
        while True:
            (byte,) = self.take(1)
            value |= (byte & 0x7F) << shift
            shift += 7
            if value > most or shift > 70:
                raise InvalidPayloadData(f"gossip: a number above {most}")
            if byte < 0x80:
                return value

    def flag(self) -> bool:
        (byte,) = self.take(1)
        if byte > 1:
            raise InvalidPayloadData("gossip: a flag must be 0 or 1")
        return bool(byte)

    def blob(self) -> bytes:
        return self.take(self.number())

    def url(self) -> str:
        try:
            return self.blob().decode()
        except UnicodeDecodeError:
            raise InvalidPayloadData("gossip: a relay URL must be valid UTF-8") from None

    def socket(self) -> tuple[bytes, int]:
        return self.take(16 if self.flag() else 4), self.number(0xFFFF)

    def some(self) -> bytes | None:
        return self.blob() if self.flag() else None

    def key(self) -> bytes:
        return self.take(CONTENT_ID_BYTES)

    def peer(self) -> PeerId:
        return int.from_bytes(self.take(KEY_BYTES))

    def info(self) -> PeerInfo:
        return PeerInfo(self.peer(), self.some())

    def items(self, item: Callable[[], T]) -> tuple[T, ...]:
        return tuple(item() for _ in range(self.number(ENTRIES_MAX)))

    def end(self) -> None:
        if self._at != len(self._data):
            raise InvalidPayloadData("gossip: trailing bytes after the message")


def _neighbor(reader: _Reader) -> Neighbor:
    return Neighbor(Priority.LOW if reader.flag() else Priority.HIGH, reader.some())


def _disconnect(reader: _Reader) -> Disconnect:
    alive = reader.flag()
    reader.flag()
    return Disconnect(alive)


def _payload(reader: _Reader) -> Gossip:
    key = reader.key()
    content = reader.blob()
    return Gossip(key, content, None if reader.flag() else reader.number(ROUND_MAX))


def _unknown(reader: _Reader) -> Body:
    raise InvalidPayloadData("gossip: unknown message type")


_READERS: dict[tuple[int, int], Callable[[_Reader], Body]] = {
    (_SWARM, 0): lambda reader: Join(reader.some()),
    (_SWARM, 1): lambda reader: ForwardJoin(reader.info(), reader.number(ROUND_MAX)),
    (_SWARM, 2): lambda reader: Shuffle(reader.peer(), reader.items(reader.info), reader.number(ROUND_MAX)),
    (_SWARM, 3): lambda reader: ShuffleReply(reader.items(reader.info)),
    (_SWARM, 4): _neighbor,
    (_SWARM, 5): _disconnect,
    (_GOSSIP, 0): _payload,
    (_GOSSIP, 1): lambda reader: Prune(),
    (_GOSSIP, 2): lambda reader: Graft(reader.key() if reader.flag() else None, reader.number(ROUND_MAX)),
    (_GOSSIP, 3): lambda reader: IHave(reader.items(lambda: Announcement(reader.key(), reader.number(ROUND_MAX)))),
}
