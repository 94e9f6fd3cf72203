"""The two parts that a connection is given: the protocol that is spoken on it, and who the other side is.

| Part | Implementations |
|---|---|
| `LinkProtocol` | `rmb1.Rmb1`, `rmb2.Rmb2` |
| `Peer` | `session.ClientSession`; `relay.federation.inbound.link.RelayLink` |
"""

import asyncio
from abc import abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from typing import Protocol

from relay.connections.ends import End
from relay.routing_rules import Refusal


class LinkProtocol(Protocol):
    """What frames mean. Made with its connection; nothing is written before `begin`."""

    @property
    @abstractmethod
    def has_room(self) -> bool:
        """Whether `room` would not wait: asked before each frame, since a coroutine costs more than the answer."""

    @abstractmethod
    async def room(self) -> None:
        """Wait before the next frame is read."""

    @property
    @abstractmethod
    def unconfirmed(self) -> int:
        """Envelopes that the other side has not confirmed."""

    @abstractmethod
    def begin(self) -> Sequence[Coroutine[None, None, None]]:
        """Begin; returns what runs beside the reader until the connection ends."""

    @abstractmethod
    def frame(self, data: bytes) -> End | None:
        """A binary frame came; says why the connection has to end, if it has to."""

    @abstractmethod
    async def late_frame(self, data: bytes) -> None:
        """A binary frame came that the other side sent before it heard our Close."""

    @abstractmethod
    async def on_ping(self, payload: bytes) -> None:
        """A WebSocket ping came."""

    @abstractmethod
    def on_pong(self, payload: bytes) -> None:
        """A WebSocket pong came."""

    @abstractmethod
    def left(self) -> None:
        """The peer is no longer entered: nothing more is handed to it. May be called twice."""

    @abstractmethod
    async def wind_up(self, end: End, reader: "asyncio.Task[None]", helpers: "list[asyncio.Task[None]]") -> None:
        """End the helpers; if `end.flush`, first give the other side a moment to confirm what it has."""


class Peer(Protocol):
    """Who is connected: what the relay keeps about it while it is."""

    name: str
    """For the log."""

    @abstractmethod
    def enter(self, supersede: Callable[[], None]) -> Refusal | None:
        """Take its place, if there is room.

        Args:
            supersede: to be called when a newer connection takes this place.
        """

    @abstractmethod
    def opened(self) -> None:
        """The connection begins."""

    @abstractmethod
    async def ready(self, ended: "asyncio.Future[End]") -> None:
        """Wait until the connection may be served; not longer than until it has ended."""

    @abstractmethod
    def leave(self) -> None:
        """Give the place up. May be called twice."""

    @abstractmethod
    def closed(self, end: End, unconfirmed: int) -> None:
        """The connection is over, however it went; called once, also for a peer that had no place."""
