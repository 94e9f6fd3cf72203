"""Gossip transport among gateways: encodes and decodes messages, and enforces the access rules of closed topics."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator

from google.protobuf.message import DecodeError

from rmb_peer.gossip.bundles import BUNDLE_BYTES_MAX, Bundles
from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.core import codec
from rmb_peer.gossip.core.config import GATEWAY_MESSAGE_BYTES_MAX
from rmb_peer.gossip.core.messages import (
    Digest,
    Disconnect,
    Gossip,
    IHave,
    Join,
    Message,
    Neighbor,
    PeerId,
    Ping,
    Prune,
    Reason,
    Shuffle,
    TopicId,
)
from rmb_peer.gossip.send_queue import FRAMING_BYTES, Queued
from rmb_peer.gossip.signatures import author_of
from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.compression import BadCompression, compress, decompress
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.pb import gossip_pb2 as pb

BUNDLE_MESSAGES_MAX = 4096
"""Maximum number of messages in a received bundle. No more fit, because each has a topic id of 32 bytes."""

_BUNDLES = BoundedParser(pb.Bundle, fields_max=2 * BUNDLE_MESSAGES_MAX)

_NOT_HERE = Disconnect(False, Reason.NOT_SUBSCRIBED)

_IN_ORDER = (Gossip, IHave, Digest)
"""The message types that keep their order in a peer's send queue. All other types may overtake them on a slow link.

If a message's id overtook its payload, the peer would request that payload needlessly.
"""

_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
"""The first bytes of a compressed message. An uncompressed one starts with the tag of its topic field."""


class GatewayCarrier:
    """The gossip transport (`Carrier`) between gateways, which sends and receives messages in batches (bundles)."""

    def __init__(
        self,
        me: PeerId,
        bundles: Bundles,
        closed: Callable[[], ClosedTopics],
        received: Callable[[PeerId, Message], None],
        counts: Counter[str],
        *,
        is_joined: Callable[[TopicId], bool] = lambda topic: True,
    ) -> None:
        """Create the transport that carries topic messages between this gateway (`me`) and others.

        `bundles` sends messages to each peer in batches. `closed` returns the current access rules of closed topics,
        `received` is called with each accepted message, and the counters in `counts` are incremented for rejected and
        dropped ones. Lists are decoded only for topics that `is_joined` accepts.
        """
        self._me = me
        self._bundles = bundles
        self._closed = closed
        self._received = received
        self._counts = counts
        self._is_joined = is_joined
        self._last: tuple[Message | None, bytes] = None, b""
        """The last message and its encoding, so that a payload for several neighbors is encoded once."""
        self._compressed: bytes | None = None
        """The last outgoing message in compressed form, cached so that it is compressed once for all neighbors.

        It holds the plain encoding if compression does not help, and is None until first needed.
        """

    def send(self, peer: PeerId, message: Message) -> None:
        """Encode a message and queue it for a peer, unless the topic's member list excludes the peer."""
        closed = self._closed()
        if not closed.lists(message.topic, peer) and type(message.body) is not Disconnect:
            self._received(peer, Message(message.topic, _NOT_HERE))  # makes the core drop this peer
            return
        if (visible := closed.visible_to(peer, message)) is None:
            return
        topic, body = message = visible
        if type(body) is Shuffle and self._bundles.is_metered(peer):
            return  # a lost Shuffle does no harm: backup peers are also learned from joins and by searching
        outgoing = closed.outgoing(self._me, peer, message)
        if outgoing is not self._last[0]:
            self._last = (outgoing, codec.encode(outgoing))
            self._compressed = None
        frame = encoded = self._last[1]
        has_ticket = outgoing is not message  # its payloads are encrypted, and so cannot be compressed
        if type(body) is Gossip and not has_ticket and self._bundles.compresses_for(peer):
            frame = self._compressed = self._compressed or compress(encoded) or encoded
        elif type(body) is Disconnect:
            self._bundles.discard(peer, topic)
        payload_id = body.id if type(body) is Gossip and body.round is not None else None
        queued = Queued(frame, len(encoded) + FRAMING_BYTES, topic, payload_id, type(body) not in _IN_ORDER)
        if not self._bundles.add(peer, queued, closed=closed.is_closed(topic)):
            self._counts["dropped"] += 1

    def disconnect(self, peer: PeerId, topic: TopicId) -> None:
        """End the connection to a neighbor in one topic, at both ends."""
        self.send(peer, Message(topic, _NOT_HERE))
        self._received(peer, Message(topic, _NOT_HERE))

    def leave(self, peer: PeerId) -> None:
        """Do nothing when the gossip protocol disconnects from a peer: the peer's send queue is removed automatically
        once idle.
        """

    def learn(self, peer: PeerId, data: bytes) -> None:
        """Do nothing with a peer's advertised network address (`data`), because this transport reaches peers by twin
        id.
        """

    def arrived(self, peer: PeerId, bundle: bytes) -> None:
        """Decode a batch (`bundle`) of topic messages from an authenticated peer.

        Each message that its topic's access rules permit is passed to the `received` callback.

        Raises:
            InvalidPayloadData: the bundle is malformed or too large.
        """
        if len(bundle) > 2 * BUNDLE_BYTES_MAX:
            self._counts["unreadable"] += 1
            raise InvalidPayloadData(f"a bundle of {len(bundle)} bytes: send at most {BUNDLE_BYTES_MAX} at once")
        try:
            decoded = _BUNDLES.parse(bundle)
        except DecodeError:
            self._counts["unreadable"] += 1
            raise InvalidPayloadData("the payload is not a valid bundle of topic messages") from None
        if len(decoded.messages) > BUNDLE_MESSAGES_MAX:
            self._counts["unreadable"] += 1
            raise InvalidPayloadData(f"a bundle holds at most {BUNDLE_MESSAGES_MAX} topic messages")
        self._bundles.received(peer, decoded)
        closed = self._closed()

        def takes_part(named: TopicId) -> bool:
            topic = closed.incoming(self._me, peer, Message(named, Prune())).topic
            return self._is_joined(topic) and closed.lists(topic, peer)

        for frame in self._decompressed(decoded.messages):
            try:
                message = closed.incoming(self._me, peer, codec.decode(frame, GATEWAY_MESSAGE_BYTES_MAX, takes_part))
            except InvalidPayloadData:  # the other messages of the bundle may belong to other topics
                self._counts["unreadable"] += 1
                continue
            if type(message.body) is Disconnect:
                self._bundles.discard(peer, message.topic)
            author = author_of(message)
            if closed.lists(message.topic, peer) and (
                author in (None, self._me) or closed.lists(message.topic, author or 0)
            ):
                self._received(peer, message)
                continue
            self._counts["refused"] += 1
            if type(message.body) in (Join, Neighbor, Ping):
                self.send(peer, Message(message.topic, _NOT_HERE))

    def _decompressed(self, frames: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the messages of a bundle. Count and skip those that are damaged, or expand beyond the size limits."""
        left_bytes = 2 * BUNDLE_BYTES_MAX
        for frame in frames:
            bytes_max = max(0, min(left_bytes, GATEWAY_MESSAGE_BYTES_MAX))
            try:
                message = decompress(frame, bytes_max) if frame.startswith(_ZSTD_MAGIC) else frame
            except BadCompression:
                self._counts["unreadable"] += 1
                left_bytes -= bytes_max
                continue
            left_bytes -= len(message)
            yield message
