"""The carrier of topics among gateways: between the core's messages and bundles, past the rules of closed topics."""

from collections import Counter
from collections.abc import Callable

from google.protobuf.message import DecodeError

from rmb_peer.gossip.bundles import BUNDLE_BYTES_MAX, Bundles
from rmb_peer.gossip.closed import ClosedTopics
from rmb_peer.gossip.core import codec
from rmb_peer.gossip.core.config import GATEWAY_MESSAGE_BYTES_MAX
from rmb_peer.gossip.core.messages import Disconnect, Join, Message, Neighbor, PeerId, Ping, Reason
from rmb_peer.gossip.signatures import author_of
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.pb import gossip_pb2 as pb

_NOT_HERE = Disconnect(False, Reason.NOT_SUBSCRIBED)


class GatewayCarrier:
    """See `Carrier`."""

    def __init__(
        self,
        me: PeerId,
        bundles: Bundles,
        closed: Callable[[], ClosedTopics],
        received: Callable[[PeerId, Message], None],
        counts: Counter[str],
    ) -> None:
        """`received` gets what is let in; `counts` takes what is refused or dropped."""
        self._me, self._bundles, self._closed, self._received, self._counts = me, bundles, closed, received, counts
        self._last: tuple[Message | None, bytes] = None, b""
        """A payload goes to several neighbors in a row, and is encoded once."""

    def send(self, peer: PeerId, message: Message) -> None:
        """See `Carrier`."""
        closed = self._closed()
        if not closed.lists(message.topic, peer) and type(message.body) is not Disconnect:
            self._received(peer, Message(message.topic, _NOT_HERE))  # so the core forgets it
            return
        is_closed = closed.is_closed(message.topic)
        message = closed.outgoing(self._me, peer, message)
        if message is not self._last[0]:
            self._last = message, codec.encode(message)
        if not self._bundles.add(peer, self._last[1], closed=is_closed):
            self._counts["dropped"] += 1

    def leave(self, peer: PeerId) -> None:
        """See `Carrier`. What is not used ends by itself."""

    def learn(self, peer: PeerId, data: bytes) -> None:
        """See `Carrier`. A twin is reached by its number."""

    def arrived(self, peer: PeerId, bundle: bytes) -> None:
        """A bundle came; it is certain that it is from this peer.

        Raises:
            InvalidPayloadData: it is none.
        """
        if len(bundle) > 2 * BUNDLE_BYTES_MAX:
            self._counts["unreadable"] += 1
            raise InvalidPayloadData(f"a bundle of {len(bundle)} bytes: send at most {BUNDLE_BYTES_MAX} at once")
        try:
            frames = pb.Bundle.FromString(bundle).messages
        except DecodeError:
            self._counts["unreadable"] += 1
            raise InvalidPayloadData("no messages about a topic") from None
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
