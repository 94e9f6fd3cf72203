"""TCP listener: enforces connection limits and timeouts, and terminates TLS, before any request is handled.

An `AcceptedConnection` sits between each connection and the HTTP server. It tracks the client's address, the timeouts,
and whether a request is in flight, which the server reports to it.

| An untrusted client | Result |
|---|---|
| opens too many connections from one address | 429 with `Retry-After` on each further one |
| sends nothing, or sends the request headers byte by byte | 408 after `handshake_s` |
| does the same during the TLS handshake | aborted after `handshake_s` |
| holds the maximum number of idle connections, from many addresses | the oldest is closed for the newest |
| sends a request and does not read the response | aborted after `body_s` |

Connections of trusted proxies are not counted here; `request_middleware` counts the requests of their clients.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from functools import partial
from typing import cast

from relay.entrance.certificates import Certificates
from relay.entrance.http_refusal import refusal_text
from relay.limits.client_address import read_address, site_of, within
from relay.limits.occupancy import Occupancy
from relay.limits.settings import LimitSettings
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.aborting import abort
from rmb_peer.runtime.network.accepting import accept

LINGER_S = 2.0
"""Seconds that a connection stays open after the final response, so that the client can read the response.

The value was chosen by estimate.
"""

REFUSING_MAX = 64
"""Maximum number of rejected connections to which the relay sends a 429 response at once.

Further ones are closed silently. A response costs memory and, with TLS, a handshake, which an attacker could exploit.
The limit was chosen by estimate.
"""

RETRY_S = 60
"""Seconds that a client is told to wait (`Retry-After`) when its IP address has too many connections.

The value was chosen by estimate.
"""

ACCEPT_RETRY_S = 1.0
"""Retry delay after `accept` fails for lack of resources, as in asyncio."""

_LOG = get_logger("relay")


class Listener:
    """Acceptor and tracker of all incoming TCP connections of one relay.

    Attributes:
        connections: the number of open connections.
        refusing: the number of those that are being rejected for exceeding the per-address limit.
        silent: the connections without a request in flight, longest idle first.
    """

    def __init__(
        self,
        serve: Callable[[], asyncio.Protocol],
        settings: LimitSettings,
        metrics: Metrics,
        *,
        occupancy: Occupancy[str],
        certificates: Certificates | None = None,
    ) -> None:
        """Create the listener; no connection is accepted before `open`.

        Args:
            serve: creates the HTTP server's protocol object for a connection.
            settings: the connection limits and timeouts.
            metrics: counts rejections.
            occupancy: counts connections per address.
            certificates: the relay's TLS certificate; `None` disables TLS.
        """
        self.serve = serve
        self.settings = settings
        self.metrics = metrics
        self.occupancy = occupancy
        self.certificates = certificates
        self.connections = 0
        self.refusing = 0
        self.silent: dict[AcceptedConnection, None] = {}
        self._handshakes: TaskSet[asyncio.Task[None]] = TaskSet()
        self._accepting: list[asyncio.Task[None]] = []

    async def open(self, listener: socket.socket) -> None:
        """Start accepting connections on a listening socket, which the caller still owns."""
        listener.setblocking(False)
        self._accepting.append(asyncio.create_task(self._accept(listener)))

    async def close(self) -> None:
        """Stop accepting connections; established ones stay open."""
        await end_tasks([*self._accepting, *self._handshakes])

    async def _accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                accepted, address = await accept(listener)
            except ConnectionError:
                continue  # closed before it was accepted
            except OSError as error:  # out of file descriptors or memory
                event(_LOG, logging.ERROR, "cannot accept a connection, retrying", reason=str(error.strerror))
                await asyncio.sleep(ACCEPT_RETRY_S)
                continue
            connection = AcceptedConnection(self, accepted, str(address[0]))
            if connection.comes_in():
                handshake = loop.create_task(self._create_transport(connection, accepted))
                # A `finally` would not run in a task that is cancelled before its first step.
                handshake.add_done_callback(partial(_close_unless_made, connection, accepted))
                self._handshakes.keep(handshake)

    async def _create_transport(self, connection: "AcceptedConnection", accepted: socket.socket) -> None:
        """Create the transport for an accepted socket, including the TLS handshake if TLS is enabled."""
        context = None if self.certificates is None else self.certificates.context
        limit_s = None if context is None else self.settings.handshake_s
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: connection, accepted, ssl=context, ssl_handshake_timeout=limit_s
            )
        except OSError as error:  # includes ssl.SSLError and TimeoutError
            if context is not None:
                self.refuse("tls_handshake")
            event(_LOG, logging.DEBUG, "TLS handshake failed", reason=str(error) or type(error).__name__)

    def is_silent(self, connection: "AcceptedConnection") -> None:
        """Mark a connection as idle, and close the longest-idle one if there are too many."""
        self.silent[connection] = None
        if len(self.silent) > self.settings.silent_max:
            oldest = next(iter(self.silent))
            del self.silent[oldest]
            self.metrics.refusals["silent_connections"] += 1
            oldest.cut("too many connections wait without a request: try again in 1 s", 503, 1)

    def refuse(self, reason: str) -> None:
        """Increment the metric of rejected connections that has the label `reason`."""
        self.metrics.refusals[reason] += 1


class State(Enum):
    """The lifecycle stage of an accepted TCP connection, such as awaiting a request, busy, idle or closed."""

    ACCEPTED = "no bytes yet, or the TLS handshake"
    FIRST = "its first request has not come completely"
    BUSY = "a request is being answered"
    IDLE = "answered; another request may follow"
    SESSION = "a request became a session, which looks after its client"
    REFUSED = "one too many; the client has said nothing yet"
    TOLD = "one too many, and the client has been told"
    GONE = "over"


TRANSITIONS: dict[State, set[State]] = {
    State.ACCEPTED: {State.FIRST, State.REFUSED, State.GONE},
    State.FIRST: {State.BUSY, State.GONE},
    State.BUSY: {State.IDLE, State.SESSION, State.GONE},
    State.IDLE: {State.BUSY, State.GONE},
    State.SESSION: {State.GONE},
    State.REFUSED: {State.TOLD, State.GONE},
    State.TOLD: {State.GONE},
    State.GONE: set(),
}
_AWAITING_REQUEST = State.FIRST, State.IDLE


class AcceptedConnection(asyncio.Protocol):
    """Enforces limits and timeouts on one incoming TCP connection.

    It is an asyncio protocol that sits between the connection's transport and the HTTP server.

    Attributes:
        state: the current `State`; it changes only along `TRANSITIONS`.
    """

    __slots__ = (
        "__weakref__",
        "_accepted",
        "_address",
        "_inner",
        "_listener",
        "_loop",
        "_refusal",
        "_settings",
        "_site",
        "_stalled",
        "_timer",
        "_transport",
        "state",
    )

    def __init__(self, listener: Listener, accepted: socket.socket, address: str) -> None:
        """Start tracking a TCP socket that `listener` has just accepted from the client IP address `address`."""
        self._listener = listener
        self._settings = listener.settings
        self._loop = asyncio.get_running_loop()
        self._accepted = accepted
        self._address = address
        self._transport: asyncio.Transport | None = None
        self._inner: asyncio.Protocol | None = None
        self._site: str | None = None
        self._refusal: Refusal | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._stalled: asyncio.TimerHandle | None = None
        self.state = State.ACCEPTED

    @property
    def is_made(self) -> bool:
        """Whether an asyncio transport has taken over the accepted socket, and will report when it closes."""
        return self._transport is not None

    def comes_in(self) -> bool:
        """Add this new connection to the total and per-address connection counts, and return whether it stays open.

        If the client's address is over its limit, the connection is marked to get a 429 response. If too many
        connections are already getting that response, this connection is closed at once instead.
        """
        self._listener.connections += 1
        self._count()
        if self._refusal is not None:
            self._transition(State.REFUSED)
            self._listener.refusing += 1
            if self._listener.refusing > REFUSING_MAX:
                self.leave()
                self._accepted.close()
                return False
        self._listener.is_silent(self)
        return True

    # --- callbacks from the transport ---------------------------------------------------------------------------------

    def connection_made(self, made: asyncio.BaseTransport) -> None:
        self._transport = transport = cast(asyncio.Transport, made)  # uvloop's transports are not subclasses
        if not self._transition(State.FIRST):  # refused
            self._timer = self._loop.call_later(LINGER_S, abort, transport)
            return
        self._timer = self._loop.call_later(self._settings.handshake_s, self._on_request_timeout)
        self._inner = self._listener.serve()
        self._inner.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self._inner is None:
            self._send_rejection()
            return
        if self.state in _AWAITING_REQUEST and self._timer is None:
            self._timer = self._loop.call_later(self._settings.handshake_s, self._on_request_timeout)
        self._inner.data_received(data)

    def eof_received(self) -> bool | None:
        return None if self._inner is None else self._inner.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self.leave()
        if self._inner is not None:
            self._inner.connection_lost(exc)

    def pause_writing(self) -> None:
        if self.state is not State.SESSION and self._stalled is None:
            self._stalled = self._loop.call_later(self._settings.body_s, self._on_write_timeout)
        if self._inner is not None:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._cancel_write_timeout()
        if self._inner is not None:
            self._inner.resume_writing()

    # --- callbacks from the HTTP server -------------------------------------------------------------------------------

    def request_began(self) -> None:
        """Mark the connection as busy, because complete request headers have arrived."""
        self._transition(State.BUSY)
        self._disarm()
        self._listener.silent.pop(self, None)

    def session_began(self) -> None:
        """Mark the connection as upgraded to a WebSocket.

        From now on the code that serves the WebSocket enforces its timeouts, instead of the TCP listener.
        """
        self._transition(State.SESSION)
        self._cancel_write_timeout()

    def request_ended(self) -> None:
        """Mark the connection as idle after an HTTP response, unless it has become a WebSocket."""
        if self._transition(State.IDLE):
            self._listener.is_silent(self)

    def _transition(self, state: State) -> bool:
        """Move the connection to the lifecycle stage `state` if the table `TRANSITIONS` allows it; return whether it
        did.
        """
        if state not in TRANSITIONS[self.state]:
            return False
        self.state = state
        return True

    def _count(self) -> None:
        ip = read_address(self._address)
        if ip is None or within(ip, self._settings.uncounted) or within(ip, self._settings.trusted_proxies):
            return
        site = site_of(self._address)
        if self._listener.occupancy.enter(site):
            self._site = site
        else:
            self._refusal = too_many_connections(site, self._settings)
            self._listener.refuse(self._refusal.reason)
            self._listener.metrics.untrusted_proxies.note_rejection(self._address)

    # --- closing ------------------------------------------------------------------------------------------------------

    def cut(self, text: str, status: int, retry_after_s: int | None = None) -> None:
        """Close an idle connection.

        If it has not yet completed any request, first send it an HTTP error response with `status` and `text`.
        """
        transport = self._transport
        if transport is None:  # still in the TLS handshake, which fails now
            with suppress(OSError):
                self._accepted.shutdown(socket.SHUT_RDWR)
            return
        if transport.is_closing():
            return
        if self.state is State.FIRST:
            transport.write(refusal_text(status, text, retry_after_s))
        transport.close()
        self._loop.call_later(LINGER_S, abort, transport)

    def _send_rejection(self) -> None:
        """Send the HTTP 429 response that says that the client's address has too many connections, at most once.

        A timer aborts the connection if the client does not close it.
        """
        assert self._refusal is not None and self._transport is not None
        if self._transition(State.TOLD):
            self._transport.write(refusal_text(429, self._refusal.text, RETRY_S, self._refusal.reason))

    def _on_request_timeout(self) -> None:
        self._timer = None
        self._listener.refuse("slow_request")
        self.cut(f"no request arrived within {self._settings.handshake_s:g} s", 408)

    def _on_write_timeout(self) -> None:
        self._listener.refuse("slow_reader")
        assert self._transport is not None
        abort(self._transport)

    def _cancel_write_timeout(self) -> None:
        if self._stalled is not None:
            self._stalled.cancel()
            self._stalled = None

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def leave(self) -> None:
        """Cancel the connection's timers, and remove it from the total and per-address connection counts.

        Idempotent.
        """
        if not self._transition(State.GONE):
            return
        self._listener.connections -= 1
        self._disarm()
        self._cancel_write_timeout()
        self._listener.silent.pop(self, None)
        if self._site is not None:
            self._listener.occupancy.leave(self._site)
        if self._refusal is not None:
            self._listener.refusing -= 1


def _close_unless_made(connection: AcceptedConnection, accepted: socket.socket, _: asyncio.Task[None]) -> None:
    if not connection.is_made:
        connection.leave()
        accepted.close()


def too_many_connections(site: str, settings: LimitSettings) -> Refusal:
    """Return the rejection (text and retry delay) for the client address `site`, which has too many connections."""
    text = (
        f"{site} has {settings.connections_per_address} connections open, the most that this relay allows from one "
        f"address: close some, or try again in {RETRY_S} s"
    )
    return Refusal("connections_per_address", text, retry_after_ms=RETRY_S * 1000)
