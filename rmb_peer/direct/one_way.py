"""Connections with one-way streams, as nodes of iroh-gossip use them."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.quic import FrameReader, FrameWriter, open_endpoint, told

STREAMS_MAX = 256
"""Streams that one peer may have open."""


class Connection:
    """An encrypted connection.

    Attributes:
        key: of the other side; the handshake has proven it.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.key = bytes(connection.remote_id().to_bytes())
        connection.set_max_concurrent_uni_streams(STREAMS_MAX)
        connection.set_max_concurrent_bi_streams(0)

    async def open(self) -> FrameWriter:
        """Open a stream.

        Raises:
            NoDirectLink: the connection is gone.
        """
        with told():
            return FrameWriter(await self._connection.open_uni())

    async def streams(self) -> AsyncIterator[FrameReader]:
        """Streams of the other side, until the connection ends."""
        with suppress(NoDirectLink):
            while True:
                with told():
                    stream = FrameReader(await self._connection.accept_uni())
                yield stream

    def close(self) -> None:
        """Close it."""
        self._connection.close(0, b"")


class Knock:
    """Somebody who dials us."""

    def __init__(self, incoming: Any) -> None:
        self._incoming = incoming

    async def accept(self) -> Connection:
        """Make the handshake.

        Raises:
            NoDirectLink: the other side did not.
        """
        with told():
            return Connection(await (await self._incoming.accept()).connect())

    async def refuse(self) -> None:
        """Send it away."""
        with suppress(NoDirectLink), told():
            await self._incoming.refuse()


class Socket:
    """A UDP port that dials and is dialled.

    Attributes:
        key: our public key.
        relays: the iroh relays of the operator, as the package writes them.
    """

    def __init__(self, endpoint: Any, alpn: bytes, relays: tuple[str, ...]) -> None:
        self.relays = relays
        self._endpoint, self._alpn = endpoint, alpn
        self.key = bytes(endpoint.id().to_bytes())

    def address(self) -> Address:
        """Where others may dial us, as far as it is known."""
        address = self._endpoint.addr()
        return Address(self.key, tuple(address.direct_addresses()), address.relay_url() or "")

    async def dial(self, address: Address) -> Connection:
        """Connect.

        Raises:
            NoDirectLink: nobody with this key answers there.
        """
        import iroh

        with told():
            to = iroh.EndpointAddr(
                iroh.EndpointId.from_bytes(address.key), address.relay or None, list(address.addresses)
            )
            return Connection(await self._endpoint.connect(to, self._alpn))

    async def close(self) -> None:
        """End all connections."""
        with suppress(NoDirectLink), told():
            await self._endpoint.close()

    async def knocks(self) -> AsyncIterator[Knock]:
        """Whoever dials us, until the socket is closed."""
        while (incoming := await self._endpoint.accept_next()) is not None:
            yield Knock(incoming)


@asynccontextmanager
async def open_one_way(seed: bytes, listen: str, relays: Sequence[str], alpn: bytes) -> AsyncIterator[Socket]:
    """Open a socket for a protocol with one-way streams; see `open_endpoint`."""
    async with open_endpoint(seed, listen, relays, alpn) as (endpoint, known):
        yield Socket(endpoint, alpn, known)
