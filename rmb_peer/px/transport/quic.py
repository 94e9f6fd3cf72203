"""The QUIC transport between px members, with one stream per connection.

Only this module uses the QUIC library qh3, including its private APIs.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from typing import Any

from cryptography import x509
from qh3.asyncio.protocol import QuicConnectionProtocol
from qh3.asyncio.server import QuicServer
from qh3.quic import events
from qh3.quic.configuration import QuicConfiguration
from qh3.quic.connection import QuicConnection, QuicConnectionError
from qh3.tls import SignatureAlgorithm

from rmb_peer.px.certs import invalid_now
from rmb_peer.px.settings import Peer, Settings
from rmb_peer.px.transport.streams import ALPN, HELLO_S, UNPROVEN_MAX, Stream
from rmb_peer.runtime.files.directory_owner import reading_settings

GUEST_ALPN = "h3"
"""The protocol name (ALPN) that nodes of the older px implementation use in the TLS handshake.

It is how they are recognised. Despite the name `h3`, they do not speak HTTP/3.
"""

UDP_BUFFER_BYTES = 4 << 20
"""UDP socket buffer size, enough to hold a burst of packets while the process is busy.

A lost packet would delay the Paxos votes that follow it in the stream.
"""

GUEST_UNREAD_BYTES_MAX = 2 << 20
"""Number of received but unread bytes at which a peer that runs the older px implementation is disconnected.

This member reads from such peers slowly, and the QUIC library qh3 cannot make a sender wait.
"""

GUEST_BYTES_PER_S = 32 << 10
GUEST_BURST_BYTES = 64 << 10
"""Rate limit and burst size for datagrams from a node of the older px implementation.

Excess datagrams are dropped before decryption, so the node's congestion control slows it down.
"""

ACK_S = 0.01
"""Seconds by which a QUIC acknowledgement is delayed when only a few packets have arrived.

The acknowledgement can then travel in the same packet as this member's response.
"""

SHORT_BURST = 4

BACKLOG_WINDOWS = 2
"""Threshold of unsent data, in congestion windows, for detecting that packet loss is throttling a connection.

It applies only to a connection that has lost packets. The QUIC library (qh3) shrinks the window after every loss, and
has no setting for that.
"""

DATAGRAM_BYTES = 1200
"""Maximum bytes of payload in one UDP packet that is sent. QUIC does not allow a lower limit.

The default of the QUIC library (qh3) is too high: with IP and UDP headers, it exceeds a common tunnel MTU of 1280.
"""

_SIGNATURES = [
    SignatureAlgorithm[name]
    for name in (
        *("ECDSA_SECP256R1_SHA256", "ECDSA_SECP384R1_SHA384", "ECDSA_SECP521R1_SHA512", "ED25519"),
        *(f"RSA_{padding}_SHA{bits}" for padding in ("PSS_RSAE", "PKCS1") for bits in (256, 384, 512)),
    )
]
"""TLS signature algorithms for every key type that a member's certificate may have.

The default list of qh3, the QUIC library, lacks Ed25519 and P-521.
"""

_LONG_HEADER = 0x80
_CONNECTION_ID = slice(1, 9)


class _Connection(QuicConnectionProtocol):  # type: ignore[misc]
    """A QUIC connection that carries a single stream.

    If the remote member opens a second stream, the connection is closed. If the peer runs the older px implementation,
    its additional streams are ignored instead.
    """

    def __init__(self, quic: QuicConnection, begun: "Callable[[_Connection], None] | None" = None) -> None:
        """Wrap a QUIC connection.

        On the server, `begun` is called when the client opens its first stream or, for a node of the older px
        implementation, when the handshake completes.
        """
        super().__init__(quic)
        self._due_s, quic.get_timer = quic.get_timer, self._next_look_s
        self._begun = begun
        self._reader = asyncio.StreamReader()
        self._stream_id: int | None = None
        self._guest = self._ended = False
        self._reason = ""
        self._ack: asyncio.TimerHandle | None = None
        self._unacknowledged = 0
        self._has_read = False
        self._shaken = asyncio.Event()
        self._guest_due_s = 0.0

    async def open(self, address: Any) -> Stream:
        """Perform the QUIC handshake as the client, and return the connection's stream."""
        self.connect(address)
        await self._shaken.wait()
        if self._ended:
            raise ConnectionError(self._date_problem() or self._reason)
        self._stream_id = self._quic.get_next_available_stream_id(is_unidirectional=self._guest)
        return self.stream(self._quic.get_peercert().public_bytes())

    def _date_problem(self) -> str:
        """Return why the peer's certificate is expired or not yet valid, or an empty string.

        The QUIC library (qh3) gives no reason itself.
        """
        if (shown := self._quic.get_peercert()) is not None:
            with suppress(ValueError, x509.InvalidVersion):
                if reason := invalid_now(x509.load_der_x509_certificate(shown.public_bytes())):
                    return f"its certificate {reason}"
        return ""

    def stream(self, certificate: bytes = b"") -> Stream:
        return Stream(
            self._reader, self._write, self.end, "quic", certificate, self._guest, self._unsent, self._is_throttled
        )

    def _is_throttled(self) -> bool:
        core = getattr(self._quic, "_core", None)
        if core is None or not getattr(core, "loss_total", 0):
            return False
        return bool(self._unsent() > BACKLOG_WINDOWS * core.congestion_window)

    def _unsent(self) -> int:
        return int(self._quic.get_send_buffer_size())

    def _write(self, data: bytes) -> None:
        if not self._ended:
            try:
                self._quic.send_stream_data(self._stream_id, data)
                self.transmit()
            except (QuicConnectionError, ValueError):
                self.end()

    def end(self) -> None:
        if not self._ended:
            self._ended = True
            self._reader.feed_eof()
            self._shaken.set()
            with suppress(QuicConnectionError):
                self.close()
            if self._begun is None:
                self._transport.close()

    def _is_within_rate(self, datagram: bytes) -> bool:
        now_s = self._loop.time()
        if self._guest_due_s > now_s + GUEST_BURST_BYTES / GUEST_BYTES_PER_S:
            return False
        self._guest_due_s = max(self._guest_due_s, now_s) + len(datagram) / GUEST_BYTES_PER_S
        return True

    def datagram_received(self, data: bytes, addr: Any) -> None:
        if not self._guest or self._is_within_rate(data):
            super().datagram_received(data, addr)

    def datagrams_received(self, data: list[bytes], addr: Any) -> None:
        if self._guest and not (data := list(filter(self._is_within_rate, data))):
            return
        self._has_read = False
        self._quic.receive_many_datagrams(data, addr, now=self._loop.time())
        self._unacknowledged += len(data)
        self._process_events()
        if not self._unacknowledged:
            return  # a response has carried the ACK
        if not self._has_read or self._unacknowledged > SHORT_BURST or self._quic.get_send_buffer_size():
            self.transmit()
        elif self._ack is None:
            self._ack = self._loop.call_later(ACK_S, self._acknowledge)

    def transmit(self) -> None:
        self._unacknowledged = 0
        super().transmit()

    def _next_look_s(self) -> float | None:
        """Return when the QUIC library's timer should next fire; `None` if no timer is needed.

        That is the library's own deadline, unless a timer is already set for an earlier time: letting that one fire
        early is cheaper than resetting it.
        """
        due_s: float | None = self._due_s()
        return self._timer_at if self._timer is not None and due_s is not None and self._timer_at < due_s else due_s

    def _acknowledge(self) -> None:
        """Timer callback: send a delayed QUIC acknowledgement if any received packets are still unacknowledged.

        Letting the timer fire is cheaper than cancelling it per packet.
        """
        self._ack = None
        if self._unacknowledged:
            self.transmit()

    def quic_event_received(self, event: events.QuicEvent) -> None:
        if isinstance(event, events.StreamDataReceived):
            if self._stream_id is None and self._begun is not None:
                self._stream_id = event.stream_id
                self._begun(self)
            if event.stream_id == self._stream_id and not self._ended:
                self._has_read = True
                self._reader.feed_data(event.data)
                if event.end_stream or (self._guest and len(self._reader._buffer) > GUEST_UNREAD_BYTES_MAX):  # type: ignore[attr-defined]
                    self.end()
            elif not self._guest:
                self.end()
        elif isinstance(event, events.HandshakeCompleted):
            self._guest = event.alpn_protocol == GUEST_ALPN
            self._shaken.set()
            if self._guest and self._begun is not None:
                self._begun(self)  # guests send no hello, and never redial a closed connection
        elif isinstance(event, events.ConnectionTerminated):
            self._reason = event.reason_phrase
            self.end()


class _Server(QuicServer):  # type: ignore[misc]
    """QUIC server that processes datagrams in batches, which the qh3 library does only for clients.

    It limits the number and the duration of connections that have not opened a stream yet.
    """

    def __init__(self, configuration: QuicConfiguration, accept: Callable[[Stream], None]) -> None:
        super().__init__(configuration=configuration, create_protocol=self._new)
        self._accept = accept
        self._silent: dict[_Connection, asyncio.TimerHandle] = {}

    def _new(self, quic: QuicConnection, **_: object) -> _Connection:
        connection = _Connection(quic, self._begun)
        self._silent[connection] = self._loop.call_later(HELLO_S, self._give_up, connection)
        return connection

    def _give_up(self, connection: _Connection) -> None:
        del self._silent[connection]
        connection.end()
        self._connection_terminated(connection)

    def _begun(self, connection: _Connection) -> None:
        if connection in self._silent:
            self._silent.pop(connection).cancel()
            self._accept(connection.stream())

    def datagram_received(self, data: bytes, addr: Any) -> None:
        if data and (data[0] < _LONG_HEADER or len(self._silent) < UNPROVEN_MAX):
            super().datagram_received(data, addr)

    def datagrams_received(self, datagrams: list[bytes], addr: Any) -> None:
        for connection, burst in groupby(datagrams, lambda data: self._protocols.get(data[_CONNECTION_ID])):
            if connection is not None:
                connection.datagrams_received(list(burst), addr)
            else:
                for data in burst:
                    self.datagram_received(data, addr)


class QuicCarrier:
    """The QUIC transport between members. Nodes of the older px implementation can connect to it too."""

    def __init__(self, settings: Settings) -> None:
        logging.getLogger("quic").setLevel(logging.ERROR)  # it warns about every closed connection
        self._server = _configuration(is_client=False, alpn_protocols=_protocols(settings))
        self._attempts: dict[str, int] = {}
        self.load(settings)

    def load(self, settings: Settings) -> None:
        """Load the certificate and key to present on new connections."""
        with reading_settings():
            self._server.load_cert_chain(settings.certificate, settings.key)
        self._settings = settings

    async def connect(self, peer: Peer) -> Stream:
        """Open a QUIC stream to a peer and verify its certificate.

        Each attempt uses the next of the host's addresses.
        """
        roots = str(peer.roots or self._settings.roots)
        configuration = _configuration(alpn_protocols=[ALPN, GUEST_ALPN], server_name=peer.name, cafile=roots)
        self._attempts[peer.name] = self._attempts.get(peer.name, -1) + 1
        connection = _Connection(QuicConnection(configuration=configuration))
        address = await _open_socket(connection, peer.host, peer.port, self._attempts[peer.name])
        try:
            return await connection.open(address)
        except BaseException:
            connection.end()
            raise

    async def listen(self, accept: Callable[[Stream], None]) -> Callable[[], None]:
        """Listen for QUIC connections and call `accept` with each stream. Return a function that stops listening."""
        server = _Server(self._server, accept)
        await _open_socket(server, self._settings.host, self._settings.port)
        close: Callable[[], None] = server.close
        return close


def _configuration(**options: Any) -> QuicConfiguration:
    return QuicConfiguration(max_datagram_size=DATAGRAM_BYTES, signature_algorithms=_SIGNATURES, **options)


def _protocols(settings: Settings) -> list[str]:
    return [ALPN, GUEST_ALPN] if settings.guests else [ALPN]


async def _open_socket(protocol: _Connection | _Server, host: str, port: int, attempt: int = 0) -> Any:
    """Create a UDP socket for a QUIC client or server, and return the resolved address of `host` and `port`.

    A server binds to that address, and a client to any free port. `attempt` selects among the host's addresses in
    rotation.
    """
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    family, kind, _, _, address = found[attempt % len(found)]
    line = socket.socket(family, kind)
    try:
        for buffer in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            line.setsockopt(socket.SOL_SOCKET, buffer, UDP_BUFFER_BYTES)
        line.bind(address if isinstance(protocol, _Server) else ("", 0))
    except OSError:
        line.close()
        raise
    try:
        from qh3.asyncio._transport import create_optimized_datagram_transport
    except ImportError:  # private to qh3; the standard transport works too, but does not batch datagrams
        await loop.create_datagram_endpoint(lambda: protocol, sock=line)
    else:
        await create_optimized_datagram_transport(loop, lambda: protocol, sock=line)
    return address
