"""Interfaces of the two pluggable parts of a connection: its wire protocol, and the client or relay at its other end.

| Part | Implementations |
|---|---|
| `LinkProtocol` | `rmb1.Rmb1`, `rmb2.Rmb2` |
| `Peer` | `session.ClientSession`; `relay.connections.relays.link.RelayLink` |
"""

import asyncio
from abc import abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from typing import Protocol

from relay.connections.ends import End
from relay.routing_rules import Refusal


class LinkProtocol(Protocol):
    """Interface for the wire protocol (rmb.1 or rmb.2) of one connection: it interprets the received WebSocket frames.

    It writes nothing to the socket before `begin` is called.
    """

    @property
    @abstractmethod
    def has_room(self) -> bool:
        """Whether the next frame can be read without waiting; a cheap check that avoids awaiting `room`."""

    @abstractmethod
    async def room(self) -> None:
        """Wait until the next frame may be read (backpressure)."""

    @property
    @abstractmethod
    def unconfirmed(self) -> int:
        """The number of sent envelopes that the peer has not acknowledged."""

    @abstractmethod
    def begin(self) -> Sequence[Coroutine[None, None, None]]:
        """Start the wire protocol, and return the coroutines that it needs in the background.

        They run until the connection ends, alongside the task that reads frames.
        """

    @abstractmethod
    def frame(self, data: bytes) -> End | None:
        """Route the envelopes in a received binary frame, and process any acknowledgements in it.

        Return `None`, or an `End` (the reason and close code) if the connection must be closed.
        """

    @abstractmethod
    async def late_frame(self, data: bytes) -> None:
        """Process a binary frame that arrives after the relay has sent its WebSocket Close frame.

        In rmb.1 its envelope is still routed; in rmb.2 only its acknowledgements are processed.
        """

    @abstractmethod
    async def on_ping(self, payload: bytes) -> None:
        """Answer the peer's WebSocket ping: at once in rmb.2, and in rmb.1 once its earlier envelopes are stored."""

    @abstractmethod
    def on_pong(self, payload: bytes) -> None:
        """Process a WebSocket pong: a sign of life that, in rmb.1, also acknowledges the envelopes sent earlier."""

    @abstractmethod
    def left(self) -> None:
        """Stop sending envelopes to the peer. Called after the peer is deregistered. Idempotent."""

    @abstractmethod
    async def wind_up(self, end: End, reader: "asyncio.Task[None]", helpers: "list[asyncio.Task[None]]") -> None:
        """Prepare to close the connection by cancelling its background tasks (`helpers`).

        If `end.flush` is set, also wait briefly for the task `reader` to receive the peer's last acknowledgements.
        """


class Peer(Protocol):
    """The client or relay at the other end of a connection, with the state that the relay keeps for it."""

    name: str
    """The peer's name in log messages."""

    @abstractmethod
    def enter(self, supersede: Callable[[], None]) -> Refusal | None:
        """Register the peer. Return a `Refusal` if a connection limit is reached, otherwise `None`.

        Args:
            supersede: called when a newer connection replaces this one.
        """

    @abstractmethod
    def opened(self) -> None:
        """Report in the log, and for a client in the metrics, that this peer's connection is now open."""

    @abstractmethod
    async def ready(self, ended: "asyncio.Future[End]") -> None:
        """Wait for any setup that the peer needs before its connection is served, such as registering its session in
        Redis.

        Return early if `ended` completes, which means that the connection has ended.
        """

    @abstractmethod
    def leave(self) -> None:
        """Remove the connected client or relay from this relay's table of connections, undoing `enter`. Idempotent."""

    @abstractmethod
    def closed(self, end: End, unconfirmed: int) -> None:
        """Record that the connection has closed, for any reason. Called once, even if the peer was never registered.

        Args:
            end: the reason why it closed.
            unconfirmed: the number of sent envelopes that the peer has not acknowledged.
        """
