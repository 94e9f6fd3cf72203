"""QUIC connections with unidirectional streams, as used by iroh-gossip nodes."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.quic import BaseIncoming, BaseSocket, FrameReader, FrameWriter, open_endpoint, told

STREAMS_MAX = 256
"""Maximum number of concurrent streams that one peer may open."""


class Connection:
    """An encrypted QUIC connection with unidirectional streams.

    Attributes:
        key: the peer's public key, authenticated by the handshake.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.key = bytes(connection.remote_id().to_bytes())
        connection.set_max_concurrent_uni_streams(STREAMS_MAX)
        connection.set_max_concurrent_bi_streams(0)

    async def open(self) -> FrameWriter:
        """Open an outgoing unidirectional stream.

        Raises:
            NoDirectLink: the connection is closed.
        """
        with told():
            return FrameWriter(await self._connection.open_uni())

    async def streams(self) -> AsyncIterator[FrameReader]:
        """Yield the streams that the peer opens, until the connection closes."""
        with suppress(NoDirectLink):
            while True:
                with told():
                    stream = FrameReader(await self._connection.accept_uni())
                yield stream

    def close(self) -> None:
        """Close the connection."""
        self._connection.close(0, b"")


class IncomingConnection(BaseIncoming[Connection]):
    """An incoming attempt to open a connection with unidirectional streams."""

    _connection_class = Connection

    async def refuse(self) -> None:
        """Reject the connection attempt, and ignore a failure to do so."""
        with suppress(NoDirectLink):
            await super().refuse()


class Socket(BaseSocket[Connection]):
    """A QUIC socket for connections with unidirectional streams.

    It both opens and accepts such connections. It is based on the iroh library.
    """

    _connection_class = Connection

    async def close(self) -> None:
        """Close this QUIC socket and all its connections."""
        with suppress(NoDirectLink), told():
            await self._endpoint.close()

    async def knocks(self) -> AsyncIterator[IncomingConnection]:
        """Yield incoming connection attempts until the socket is closed."""
        while (incoming := await self._endpoint.accept_next()) is not None:
            yield IncomingConnection(incoming)


@asynccontextmanager
async def open_one_way(seed: bytes, listen: str, relays: Sequence[str], alpn: bytes) -> AsyncIterator[Socket]:
    """Yield a QUIC socket whose connections use unidirectional streams, and close it on exit.

    Args:
        seed: the 32-byte secret from which the socket's key pair is derived.
        listen: HOST:PORT. An empty host means all addresses; port 0 picks a free port.
        relays: URLs of relay servers of iroh, the QUIC library. Without any, no external server is contacted.
        alpn: the ALPN protocol identifier.
    """
    async with open_endpoint(seed, listen, relays, alpn) as (endpoint, known):
        yield Socket(endpoint, alpn, known)
