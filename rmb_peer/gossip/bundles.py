"""Batching of gossip messages: those for one peer are sent together as a bundle, so that one envelope is signed and
encrypted for many messages.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.pacer import Pacer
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
"""Idle time after which a peer's send queue is removed.

It is long enough for any relay error about the last send to arrive first.
"""

_FRAMING_BYTES = 4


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
class _PeerQueue:
    """The send queue of one peer.

    Attributes:
        pacer: schedules the flushes.
        messages: encoded messages not yet sent.
        size_bytes: bytes queued or in flight.
        used_at_s: time of the last flush.
    """

    pacer: Pacer
    messages: deque[bytes] = field(default_factory=deque)
    size_bytes: int = 0
    used_at_s: float = 0.0


class Bundles:
    """Per-peer send queues that combine encoded gossip messages into batches (bundles), each sent as one unit."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._queues: dict[PeerId, _PeerQueue] = {}
        self._clock = asyncio.get_running_loop().time

    def add(self, peer: PeerId, message: bytes, *, closed: bool = False) -> bool:
        """Queue an encoded gossip message for a peer; return False if the message is too large or the queue is full.

        `closed` means that its topic is restricted by a ticket or member list; such messages may fill the queue to
        twice the usual limit.
        """
        if len(message) > BUNDLE_BYTES_MAX:
            return False
        queue = self._queues.get(peer)
        if queue is None:
            if len(self._queues) >= PEERS_MAX:
                self._forget(next(iter(self._queues)))
            queue = self._queues[peer] = _PeerQueue(Pacer(PAUSE_S, lambda: self._flush(peer)))
        if queue.size_bytes > WAITING_BYTES_MAX * (2 if closed else 1):
            return False
        queue.size_bytes += len(message) + _FRAMING_BYTES
        queue.messages.append(message)
        queue.pacer.soon()
        return True

    def flush(self) -> None:
        """Send all queued messages immediately."""
        for peer in list(self._queues):
            self._flush(peer)

    def sweep(self) -> None:
        """Remove the queues of peers that have been idle for `IDLE_S`."""
        before_s = self._clock() - IDLE_S
        for peer in [
            peer for peer, queue in self._queues.items() if not queue.size_bytes and queue.used_at_s < before_s
        ]:
            self._forget(peer)

    def _forget(self, peer: PeerId) -> None:
        self._flush(peer)
        self._queues.pop(peer, None)
        self._route.forget(peer)

    def _flush(self, peer: PeerId) -> None:
        queue = self._queues.pop(peer, None)
        if queue is None:
            return
        self._queues[peer] = queue  # most recently used
        queue.used_at_s = self._clock()
        while queue.messages:
            self._send_one(peer, queue)

    def _send_one(self, peer: PeerId, queue: _PeerQueue) -> None:
        bundle, size_bytes = [], 0
        while queue.messages and size_bytes + len(queue.messages[0]) <= BUNDLE_BYTES_MAX:
            bundle.append(queue.messages.popleft())
            size_bytes += len(bundle[-1]) + _FRAMING_BYTES

        def ended() -> None:
            nonlocal size_bytes
            queue.size_bytes -= size_bytes
            size_bytes = 0  # called twice if a relay accepts the envelope and later reports a failure

        self._route.send(peer, pb.Bundle(messages=bundle).SerializeToString(), ended)
