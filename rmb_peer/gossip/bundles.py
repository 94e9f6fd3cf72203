"""Batching of gossip messages: those for one peer are sent together as a bundle, so that one envelope is signed and
encrypted for many messages.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from rmb_peer.gossip.core.config import LinkConfig
from rmb_peer.gossip.core.messages import PeerId, TopicId
from rmb_peer.gossip.pacer import Pacer
from rmb_peer.gossip.send_queue import FRAMING_BYTES, Queued, SendQueue
from rmb_peer.gossip.send_window import SendWindow
from rmb_peer.protocol.compression import link_gains
from rmb_peer.protocol.pb import gossip_pb2 as pb

PAUSE_S = 0.025
"""Seconds between batches of gossip messages to one peer under sustained load. Chosen by measurement."""

BUNDLE_BYTES_MAX = 63 * 1024
"""Maximum size of a batch of gossip messages (a bundle), so that it fits into one frame of a direct link."""

WAITING_BYTES_MAX = 8 * 1024 * 1024
"""Maximum bytes queued or in flight per peer.

Further messages are dropped and fetched later by the peer (anti-entropy repair). Closed topics may use twice as much,
so that open topics cannot displace them.
"""

PEERS_MAX = 8192
"""Maximum number of per-peer send queues; the least recently used is evicted.

The limit is needed because other nodes can name any number of peers for us to contact.
"""

IDLE_S = 60.0
"""Seconds without activity after which a peer's send queue is removed.

That is long enough for any relay error about the last send to arrive first.
"""

METERED_IDLE_S = 2 * LinkConfig().metered_s
"""Seconds after which the idle send queue of a metered link (one paid by volume) is removed.

It allows for the long interval between pings on such links.
"""

ENVELOPE_BYTES = 400
"""Approximate bytes that the envelope and the transport add to a bundle."""


class Route(Protocol):
    """Transport for requests and batches of gossip messages (bundles) to other gateways, by relay or direct link."""

    def send(self, peer: PeerId, bundle: bytes, ended: Callable[[], None]) -> None:
        """Send a batch of gossip messages without blocking, and call `ended` when the send has succeeded or failed."""
        ...

    async def ask(self, peer: PeerId, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request to a peer and return the response payload.

        Raises:
            RmbError: the peer did not respond, or responded with an error.
        """
        ...

    def forget(self, peer: PeerId) -> None:
        """Discard what this transport remembers about a peer to which no gossip has been sent for a while."""
        ...


@dataclass(slots=True)
class _Peer:
    """The sending state for one peer.

    Attributes:
        pacer: schedules the flushes.
        used_at_s: time of the last flush or received bundle at which the window had room.
        queue: messages not yet sent.
        sending_bytes: uncompressed bytes that the route has not finished sending.
        window: flow control; None unless the peer's last bundle said that it acknowledges.
        decompresses: whether the peer's last bundle said that it accepts compressed messages.
        serves_pieces: whether it said that large payloads can be requested from it in pieces.
        metered: whether it said that the peer pays by volume.
        to_acknowledge: the number that the peer waits for, or 0.
    """

    pacer: Pacer
    used_at_s: float
    queue: SendQueue = field(default_factory=SendQueue)
    sending_bytes: int = 0
    window: SendWindow | None = None
    decompresses: bool = False
    serves_pieces: bool = False
    metered: bool = False
    to_acknowledge: int = 0

    @property
    def is_blocked(self) -> bool:
        """Whether payloads for this peer must wait for an acknowledgement, because its send window is full."""
        return self.window is not None and self.window.is_full


class Bundles:
    """Per-peer send queues that combine encoded gossip messages into batches (bundles), each sent as one unit.

    Messages wait here, not in a relay or a socket, while a peer's link is busy. So pings can overtake them, and a
    payload that the peer requests meanwhile is not sent twice.
    """

    def __init__(
        self,
        route: Route,
        dated: Callable[[PeerId, float], None],
        counts: Counter[str] | None = None,
        *,
        compression: bool = True,
        metered: bool = False,
    ) -> None:
        """Send by `route`, and count discarded messages in `counts`.

        `dated` is given the time of each acknowledgement, because a direct link has no dated envelopes.
        `compression` allows compressed messages in both directions. `metered` tells peers that we pay by volume.
        """
        self._route = route
        self._dated = dated
        self._compression = compression
        self._metered = metered
        self._counts = Counter() if counts is None else counts
        self._peers: dict[PeerId, _Peer] = {}
        self._clock = asyncio.get_running_loop().time

    def add(self, peer: PeerId, message: bytes | Queued, *, closed: bool = False) -> bool:
        """Queue an encoded gossip message for a peer; return False if the message is too large or the queue is full.

        `closed` means that its topic is restricted by a ticket or member list; such messages may fill the queue to
        twice the usual limit.
        """
        if isinstance(message, bytes):
            message = Queued(message, len(message) + FRAMING_BYTES)
        if message.size_bytes > BUNDLE_BYTES_MAX:
            return False
        state = self._state(peer)
        waiting_bytes = state.sending_bytes + (0 if message.urgent and state.is_blocked else state.queue.size_bytes)
        if waiting_bytes > WAITING_BYTES_MAX * (2 if closed else 1):
            return False
        state.queue.add(message)
        if message.urgent or not state.is_blocked:
            state.pacer.soon()
        return True

    def solicit(self, peer: PeerId) -> None:
        """Make a peer send a bundle, by asking it to acknowledge an empty one."""
        self._send(peer, self._state(peer), (), number=1)

    def compresses_for(self, peer: PeerId) -> bool:
        """Return whether a peer accepts compressed messages, and its link is slow enough to gain from them."""
        state = self._peers.get(peer)
        if state is None or not (self._compression and state.decompresses):
            return False
        return link_gains(state.window.path.bytes_per_s if state.window else None)

    def serves_pieces(self, peer: PeerId) -> bool:
        """Return whether large payloads can be requested from a peer in pieces."""
        return peer in self._peers and self._peers[peer].serves_pieces

    def is_metered(self, peer: PeerId) -> bool:
        """Return whether this gateway or the peer pays for its traffic by volume."""
        return self._metered or (peer in self._peers and self._peers[peer].metered)

    def received(self, peer: PeerId, bundle: pb.Bundle) -> None:
        """Process the fields of a received bundle that describe the link: capabilities and acknowledgements."""
        state = self._state(peer)
        if bundle.sent_at_s:
            self._dated(peer, bundle.sent_at_s)
        if state.decompresses and not bundle.decompresses:  # it has restarted, and could not read what is waiting
            self._counts["dropped"] += state.queue.discard()
        state.decompresses = bundle.decompresses
        state.serves_pieces = bundle.serves_pieces
        state.metered = bundle.metered
        if not state.is_blocked:
            state.used_at_s = self._clock()
        state.window = (state.window or SendWindow()) if bundle.acknowledges else None
        state.to_acknowledge = bundle.number or state.to_acknowledge
        if state.window is not None:
            state.window.acknowledge(bundle.acknowledged, self._clock())
        if state.to_acknowledge or (state.queue.size_bytes and not state.is_blocked):
            state.pacer.soon()

    def discard(self, peer: PeerId, topic: TopicId | None = None) -> None:
        """Drop the payloads queued for a former neighbor, if its send window is full.

        This applies to `topic`, or to all topics if that is None. If the peer becomes a neighbor again, it fetches what
        it missed.
        """
        state = self._peers.get(peer)
        if state is not None and state.is_blocked:
            self._counts["dropped"] += state.queue.discard(topic)
            if topic is None:
                state.window = SendWindow()

    def flush(self) -> None:
        """Send all queued messages immediately, regardless of flow control."""
        for peer, state in list(self._peers.items()):
            state.window = None
            self._flush(peer)

    def sweep(self) -> None:
        """Repeat overdue requests for acknowledgements, and forget peers that were idle or stuck for `IDLE_S`."""
        now_s = self._clock()
        for peer, state in list(self._peers.items()):
            idle_s = METERED_IDLE_S if self.is_metered(peer) and not state.is_blocked else IDLE_S
            if not state.sending_bytes and state.used_at_s < now_s - idle_s:
                self._forget(peer)
            elif state.window is not None and (number := state.window.probe(now_s)):
                self._send(peer, state, (), number)

    def _state(self, peer: PeerId) -> _Peer:
        state = self._peers.get(peer)
        if state is None:
            if len(self._peers) >= PEERS_MAX:
                self._forget(next(iter(self._peers)))
            state = self._peers[peer] = _Peer(Pacer(PAUSE_S, lambda: self._flush(peer)), self._clock())
        return state

    def _forget(self, peer: PeerId) -> None:
        self._flush(peer)
        self._counts["dropped"] += self._peers.pop(peer).queue.discard()
        self._route.forget(peer)

    def _flush(self, peer: PeerId) -> None:
        state = self._peers.pop(peer, None)
        if state is None:
            return
        self._peers[peer] = state  # most recently used
        if not state.is_blocked:
            state.used_at_s = self._clock()
        while state.queue.size_bytes and not state.is_blocked:
            bytes_max = min(BUNDLE_BYTES_MAX, state.window.size_bytes) if state.window else BUNDLE_BYTES_MAX
            self._send_counted(peer, state, state.queue.take(bytes_max))
        while urgent := state.queue.take_urgent(BUNDLE_BYTES_MAX):
            self._send(peer, state, urgent)
        if state.to_acknowledge:
            self._send(peer, state, ())

    def _send_counted(self, peer: PeerId, state: _Peer, messages: Sequence[Queued]) -> None:
        """Send `messages` to a peer as one bundle.

        If the peer has a send window (a limit on unacknowledged bytes), count the bundle's size against that limit.
        """
        wire_bytes = ENVELOPE_BYTES + sum(len(each.frame) for each in messages)
        self._send(peer, state, messages, state.window.send(wire_bytes, self._clock()) if state.window else 0)

    def _send(self, peer: PeerId, state: _Peer, messages: Sequence[Queued], number: int = 0) -> None:
        bundle = pb.Bundle(
            messages=[each.frame for each in messages],
            acknowledges=True,
            decompresses=self._compression,
            serves_pieces=True,
            metered=self._metered,
            number=number,
            acknowledged=state.to_acknowledge,
            sent_at_s=int(time.time()) if state.to_acknowledge else 0,
        )
        size_bytes = sum(each.size_bytes for each in messages)
        state.sending_bytes += size_bytes
        state.to_acknowledge = 0

        def ended() -> None:
            nonlocal size_bytes
            state.sending_bytes -= size_bytes
            size_bytes = 0  # called twice if a relay accepts the envelope and later reports a failure

        self._route.send(peer, bundle.SerializeToString(), ended)
