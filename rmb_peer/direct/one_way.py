"""QUIC connections with unidirectional streams, as used by iroh-gossip nodes."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.quic import FrameReader, FrameWriter, open_endpoint, told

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


class Knock:
    """An incoming connection attempt that has not been accepted yet."""

    def __init__(self, incoming: Any) -> None:
        self._incoming = incoming

    async def accept(self) -> Connection:
        """Complete the QUIC handshake and return the connection.

        Raises:
            NoDirectLink: the handshake failed.
        """
        with told():
            return Connection(await (await self._incoming.accept()).connect())

    async def refuse(self) -> None:
        """Reject the connection attempt."""
        with suppress(NoDirectLink), told():
            await self._incoming.refuse()


class Socket:
    """An iroh endpoint that dials and accepts connections with unidirectional streams.

    Attributes:
        key: the local public key.
        relays: the URLs of the operator's iroh relays, as normalised by iroh.
    """

    def __init__(self, endpoint: Any, alpn: bytes, relays: tuple[str, ...]) -> None:
        self.relays = relays
        self._endpoint, self._alpn = endpoint, alpn
        self.key = bytes(endpoint.id().to_bytes())

    def address(self) -> Address:
        """Return the currently known addresses at which peers can dial this socket."""
        address = self._endpoint.addr()
        return Address(self.key, tuple(address.direct_addresses()), address.relay_url() or "")

    async def dial(self, address: Address) -> Connection:
        """Connect to the peer at `address`.

        Raises:
            NoDirectLink: no peer with this key responds there.
        """
        import iroh

        with told():
            to = iroh.EndpointAddr(
                iroh.EndpointId.from_bytes(address.key), address.relay or None, list(address.addresses)
            )
            return Connection(await self._endpoint.connect(to, self._alpn))

    async def close(self) -> None:
        """Close the endpoint and all its connections."""
        with suppress(NoDirectLink), told():
            await self._endpoint.close()

    async def knocks(self) -> AsyncIterator[Knock]:
        """Yield incoming connection attempts until the socket is closed."""
        while (incoming := await self._endpoint.accept_next()) is not None:
            yield Knock(incoming)


@asynccontextmanager
async def open_one_way(seed: bytes, listen: str, relays: Sequence[str], alpn: bytes) -> AsyncIterator[Socket]:
    """Open a socket for a protocol with one-way streams; see `open_endpoint`."""
    async with open_endpoint(seed, listen, relays, alpn) as (endpoint, known):
        yield Socket(endpoint, alpn, known)
