"""The interface for connections between px members, and its TCP implementation.

TCP is the fallback for networks that block QUIC's UDP packets, and uses the same port number.
"""

import asyncio
import logging
import ssl
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Protocol

from rmb_peer.px.settings import Peer, Settings
from rmb_peer.px.transport.streams import ALPN, HELLO_S, Stream
from rmb_peer.runtime.extras import has_extra, needs_extra
from rmb_peer.runtime.files.directory_owner import reading_settings
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.authorities import without_strict_checks

BUFFER_BYTES = 1 << 20
_DATE_ERRORS = (9, 10)
"""OpenSSL's error codes for a certificate that is not yet valid, or has expired.

They are X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED.
"""

_log = get_logger("px")


class Carrier(Protocol):
    """A transport for streams between members. Its methods raise `OSError` on failure."""

    def load(self, settings: Settings) -> None:
        """Load the certificate and key to present on new connections."""
        ...

    async def connect(self, peer: Peer) -> Stream:
        """Open a stream to a peer and verify its certificate."""
        ...

    async def listen(self, accept: Callable[[Stream], None]) -> Callable[[], None]:
        """Listen for connections and call `accept` with each stream. Return a function that stops listening."""
        ...


def make_carriers(settings: Settings) -> list[Carrier]:
    """Return the usable transports in order of preference: QUIC if configured and installed, then TCP."""
    if settings.carrier == "quic":
        if has_extra("px"):
            from rmb_peer.px.transport.quic import QuicCarrier

            return [QuicCarrier(settings), TcpCarrier(settings)]
        event(_log, logging.WARNING, needs_extra("using TCP, because QUIC", "px"))
    return [TcpCarrier(settings)]


class TcpCarrier:
    """The transport between members over TCP with TLS 1.3."""

    def __init__(self, settings: Settings) -> None:
        self._server = _context(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        self.load(settings)

    def load(self, settings: Settings) -> None:
        """Load the certificate and key to present on new connections."""
        with reading_settings():
            self._server.load_cert_chain(settings.certificate, settings.key)
        self._settings = settings

    async def connect(self, peer: Peer) -> Stream:
        """Open a TLS connection to a peer and verify its certificate."""
        context = _context(ssl.create_default_context(cafile=peer.roots or self._settings.roots))
        context.hostname_checks_common_name = False
        try:
            reader, writer = await asyncio.open_connection(
                peer.host, peer.port, ssl=context, server_hostname=peer.name, limit=BUFFER_BYTES
            )
        except ssl.SSLCertVerificationError as error:
            if error.verify_code not in _DATE_ERRORS:
                raise
            clock = f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC"
            raise ConnectionError(f"its {error.verify_message}, and this machine's clock says {clock}") from None
        return _stream(reader, writer, writer.get_extra_info("ssl_object").getpeercert(binary_form=True))

    async def listen(self, accept: Callable[[Stream], None]) -> Callable[[], None]:
        """Listen for TLS connections and call `accept` with each stream. Return a function that stops listening."""
        server = await asyncio.start_server(
            lambda reader, writer: accept(_stream(reader, writer)),
            self._settings.host,
            self._settings.port,
            ssl=self._server,
            ssl_handshake_timeout=HELLO_S,
            limit=BUFFER_BYTES,
        )
        return server.close


def _context(context: ssl.SSLContext) -> ssl.SSLContext:
    without_strict_checks(context)  # a member always has a named root
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_alpn_protocols([ALPN])
    return context


def _stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, certificate: bytes = b"") -> Stream:
    def write(data: bytes) -> None:
        if not writer.is_closing():
            writer.write(data)

    return Stream(
        reader, write, writer.transport.abort, "tcp", certificate, unsent=writer.transport.get_write_buffer_size
    )
