"""Gossip transport among gateways: encodes and decodes messages, and enforces the access rules of closed topics."""

from collections import Counter
from collections.abc import Callable

from google.protobuf.message import DecodeError

from rmb_peer.gossip.bundles import BUNDLE_BYTES_MAX, Bundles
from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.core import codec
from rmb_peer.gossip.core.config import GATEWAY_MESSAGE_BYTES_MAX
from rmb_peer.gossip.core.messages import Disconnect, Join, Message, Neighbor, PeerId, Ping, Reason
from rmb_peer.gossip.signatures import author_of
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.pb import gossip_pb2 as pb

_NOT_HERE = Disconnect(False, Reason.NOT_SUBSCRIBED)


class GatewayCarrier:
    """The gossip transport (`Carrier`) between gateways, which sends and receives messages in batches (bundles)."""

    def __init__(
        self,
        me: PeerId,
        bundles: Bundles,
        closed: Callable[[], ClosedTopics],
        received: Callable[[PeerId, Message], None],
        counts: Counter[str],
    ) -> None:
        """Create the transport that carries topic messages between this gateway (`me`) and others.

        `bundles` sends messages to each peer in batches. `closed` returns the current access rules of closed topics,
        `received` is called with each accepted message, and the counters in `counts` are incremented for rejected and
        dropped ones.
        """
        self._me, self._bundles, self._closed, self._received, self._counts = me, bundles, closed, received, counts
        self._last: tuple[Message | None, bytes] = None, b""
        """The last message and its encoding, so that a payload for several neighbors is encoded once."""

    def send(self, peer: PeerId, message: Message) -> None:
        """Encode a message and queue it for a peer, unless the topic's member list excludes the peer."""
        closed = self._closed()
        if not closed.lists(message.topic, peer) and type(message.body) is not Disconnect:
            self._received(peer, Message(message.topic, _NOT_HERE))  # makes the core drop this peer
            return
        is_closed = closed.is_closed(message.topic)
        message = closed.outgoing(self._me, peer, message)
        if message is not self._last[0]:
            self._last = message, codec.encode(message)
        if not self._bundles.add(peer, self._last[1], closed=is_closed):
            self._counts["dropped"] += 1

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
            frames = pb.Bundle.FromString(bundle).messages
        except DecodeError:
            self._counts["unreadable"] += 1
            raise InvalidPayloadData("the payload is not a valid bundle of topic messages") from None
        closed = self._closed()
        for frame in frames:
            try:
                message = closed.incoming(self._me, peer, codec.decode(frame, GATEWAY_MESSAGE_BYTES_MAX))
            except InvalidPayloadData:  # the other messages of the bundle may belong to other topics
                self._counts["unreadable"] += 1
                continue
            author = author_of(message)
            if closed.lists(message.topic, peer) and (
                author in (None, self._me) or closed.lists(message.topic, author or 0)
            ):
                self._received(peer, message)
                continue
            self._counts["refused"] += 1
            if type(message.body) in (Join, Neighbor, Ping):
                self.send(peer, Message(message.topic, _NOT_HERE))
