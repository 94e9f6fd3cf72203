"""What goes to one peer within a few milliseconds travels together, because an envelope costs more than gossip."""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.pacer import Pacer
from rmb_peer.protocol.pb import gossip_pb2 as pb

PAUSE_S = 0.025
"""Between bundles to one peer, while messages keep coming. Measured."""

BUNDLE_BYTES_MAX = 63 * 1024
"""What a frame on a direct link holds."""

WAITING_BYTES_MAX = 8 * 1024 * 1024
"""Bytes for one peer, waiting or on their way. More are dropped, and repair finds them. Closed topics may use twice as
much, so that open ones cannot displace them."""

PEERS_MAX = 8192
"""Peers with a queue; the least recently used one is evicted. Shuffles can name any number of peers to contact."""

IDLE_S = 60.0
"""A peer to which nothing was sent for so long is forgotten; errors of relays come sooner."""

_FRAMING_BYTES = 4


class Route(Protocol):
    """A way to other gateways."""

    def send(self, peer: PeerId, bundle: bytes, ended: Callable[[], None]) -> None:
        """Send without waiting; `ended` is called when it is out of our hands, for better or worse."""
        ...

    async def ask(self, peer: PeerId, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Ask, and wait for the answer.

        Raises:
            RmbError: there is none, or it is an error.
        """
        ...

    def forget(self, peer: PeerId) -> None:
        """Nothing has gone to this peer for a while."""
        ...


@dataclass(slots=True)
class _Line:
    """What goes to one peer.

    Attributes:
        pacer: says when.
        messages: not sent yet.
        size_bytes: of all that is waiting or on its way.
        used_at_s: when a bundle left.
    """

    pacer: Pacer
    messages: deque[bytes] = field(default_factory=deque)
    size_bytes: int = 0
    used_at_s: float = 0.0


class Bundles:
    """Encoded messages on their way out."""

    def __init__(self, route: Route) -> None:
        """Send by this route."""
        self._route = route
        self._lines: dict[PeerId, _Line] = {}
        self._clock = asyncio.get_running_loop().time

    def add(self, peer: PeerId, message: bytes, *, closed: bool = False) -> bool:
        """Send a message soon. Returns whether there was room for it. `closed`: it belongs to a closed topic."""
        if len(message) > BUNDLE_BYTES_MAX:
            return False
        line = self._lines.get(peer)
        if line is None:
            if len(self._lines) >= PEERS_MAX:
                self._forget(next(iter(self._lines)))
            line = self._lines[peer] = _Line(Pacer(PAUSE_S, lambda: self._flush(peer)))
        if line.size_bytes > WAITING_BYTES_MAX * (2 if closed else 1):
            return False
        line.size_bytes += len(message) + _FRAMING_BYTES
        line.messages.append(message)
        line.pacer.soon()
        return True

    def flush(self) -> None:
        """Send all that waits, now."""
        for peer in list(self._lines):
            self._flush(peer)

    def sweep(self) -> None:
        """Forget peers that are not talked to any more."""
        before_s = self._clock() - IDLE_S
        for peer in [peer for peer, line in self._lines.items() if not line.size_bytes and line.used_at_s < before_s]:
            self._forget(peer)

    def _forget(self, peer: PeerId) -> None:
        self._flush(peer)
        self._lines.pop(peer, None)
        self._route.forget(peer)

    def _flush(self, peer: PeerId) -> None:
        line = self._lines.pop(peer, None)
        if line is None:
            return
        self._lines[peer] = line  # most recently used
        line.used_at_s = self._clock()
        while line.messages:
            self._send_one(peer, line)

    def _send_one(self, peer: PeerId, line: _Line) -> None:
        bundle, size_bytes = [], 0
        while line.messages and size_bytes + len(line.messages[0]) <= BUNDLE_BYTES_MAX:
            bundle.append(line.messages.popleft())
            size_bytes += len(bundle[-1]) + _FRAMING_BYTES

        def ended() -> None:
            nonlocal size_bytes
            line.size_bytes -= size_bytes
            size_bytes = 0  # a relay may take an envelope, and fail it later

        self._route.send(peer, pb.Bundle(messages=bundle).SerializeToString(), ended)
