"""The QUIC driver, based on iroh: a socket with a key pair, its connections, and one stream per request.

iroh is an optional dependency and is imported only when a socket is opened.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from io import BytesIO
from ipaddress import IPv6Address, ip_address
from typing import Any, Generic, TypeVar

from rmb_peer.direct import fast_copy
from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.frames import ALPN, HEAD_BYTES, QUESTION_BYTES_MAX, Reply
from rmb_peer.direct.errors import CannotListen, NoDirectLink
from rmb_peer.direct.side_loop import aside
from rmb_peer.runtime.concurrency.tasks import finish
from rmb_peer.runtime.extras import needs_extra
from rmb_peer.runtime.network.address import address_text, parse_address

QUESTIONS_MAX = 512
"""Maximum number of requests that one peer may have in flight. Further requests wait at the peer."""

PIECE_BYTES = 1025 * 1024
"""Size of the chunks in which a large response is written to and read from a QUIC stream.

A response with one MiB of file data and a header fits into one chunk.
"""

LARGE_BYTES = 256 * 1024
"""Size in bytes above which a response is read or written in a background thread.

Copying a large response to or from iroh, the QUIC library, would block the main event loop.
"""

LENGTH_BYTES = 4

READ_BYTES = 64 * 1024
"""Maximum bytes per read from a QUIC stream of length-prefixed messages.

It is large because one call into iroh, the QUIC library, costs more than parsing many messages.
"""

STALLED_S = 60.0
"""Timeout for receiving a request, and for sending each chunk of a response."""

SILENCE_S = 3.0
"""Keepalive interval while a request is pending.

If no packet, not even an ACK, arrives within one interval, the peer counts as dead. QUIC itself would take 15 s or more
to notice.
"""

RELAY_S = 5.0
"""Seconds for which startup waits for a connection to an iroh relay, a server that forwards QUIC traffic across NATs.

A relay that connects later is still used.
"""

_PACKET = bytes(100)
"""The datagram that is sent as a keepalive.

It is padded to 100 bytes to limit how many can pile up at the peer: iroh, the QUIC library, buffers up to 1.25 MB of
unread datagrams.
"""

CLOSE_S = 1.0
"""Seconds that a closing socket may take to tell its peers that their connections are closed."""

_ANYWHERE = {4: "0.0.0.0", 6: "::"}  # noqa: S104 - as the operator asks
_HERE = {4: "127.0.0.1", 6: "::1"}
_LOOPBACKS = ("127.", "[::1]")

C = TypeVar("C")


class Stream:
    """The server side of one request stream: carries one request and one response."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    async def read(self) -> bytes:
        """Read the complete request.

        Raises:
            NoDirectLink: the request is too large or timed out, or the link broke.
        """
        with told():
            async with asyncio.timeout(STALLED_S):
                return bytes(await self._stream.recv().read_to_end(QUESTION_BYTES_MAX))

    async def answer(self, reply: Reply) -> None:
        """Send the complete response.

        Raises:
            NoDirectLink: the caller has given up or stopped reading.
        """
        send = self._stream.send()
        with told():
            if len(reply.payload) > LARGE_BYTES:
                await send.set_priority(-1)  # let small responses overtake it
                await aside(_write(send, reply))
            else:
                async with asyncio.timeout(STALLED_S):
                    await send.write_all(reply.head + reply.payload)
                await send.finish()


async def _write(send: Any, reply: Reply) -> None:
    payload = memoryview(reply.payload)
    await send.write_all(reply.head)
    for start in range(0, len(payload), PIECE_BYTES):
        async with asyncio.timeout(STALLED_S):
            await send.write_all(payload[start : start + PIECE_BYTES])
    await send.finish()


async def _read(receive: Any, size_bytes: int) -> bytes:
    payload = BytesIO(bytes(size_bytes))  # filled in place, and returned without a copy
    while left := size_bytes - payload.tell():
        payload.write(await receive.read_exact(min(PIECE_BYTES, left)))
    return payload.getvalue()


class FrameWriter:
    """Writer of length-prefixed frames to a unidirectional stream."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    async def write(self, bodies: Iterable[bytes]) -> None:
        """Write each body as one length-prefixed frame.

        Raises:
            NoDirectLink: the connection is closed.
        """
        with told():
            await self._stream.write_all(b"".join(len(body).to_bytes(LENGTH_BYTES) + body for body in bodies))

    async def finish(self) -> None:
        """Close the stream, and wait until the peer has received all data.

        Raises:
            NoDirectLink: the connection failed first.
        """
        with told():
            await self._stream.finish()
            await self._stream.stopped()


class FrameReader:
    """Reader of length-prefixed frames from a unidirectional stream."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    async def frames(self, bytes_max: int) -> AsyncIterator[bytes]:
        """Yield frame bodies until the stream ends or a frame exceeds `bytes_max`."""
        unread = bytearray()
        with suppress(NoDirectLink), told():
            while more := await self._stream.read(READ_BYTES):
                unread += more
                while len(unread) >= LENGTH_BYTES:
                    end = LENGTH_BYTES + int.from_bytes(unread[:LENGTH_BYTES])
                    if end > LENGTH_BYTES + bytes_max:
                        return
                    if end > len(unread):
                        break
                    yield bytes(unread[LENGTH_BYTES:end])
                    del unread[:end]


class Connection:
    """An encrypted QUIC connection for requests and responses.

    Attributes:
        key: the peer's public key, authenticated by the handshake.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.key = bytes(connection.remote_id().to_bytes())
        self._waiting = 0
        self._liveness_timer: asyncio.TimerHandle | None = None
        connection.set_max_concurrent_bi_streams(QUESTIONS_MAX)
        connection.set_max_concurrent_uni_streams(0)

    async def ask(self, question: bytes) -> Reply:
        """Send an encoded request on a new stream, and return the complete response.

        Raises:
            NoDirectLink: the link broke.
        """
        with told():
            stream = await self._connection.open_bi()
            send = stream.send()
            receive = stream.recv()
            self._waiting += 1
            try:
                await send.write_all(question)
                await send.finish()
                if self._liveness_timer is None:
                    self._schedule_liveness_check()
                code, size_bytes = Reply.read_head(await receive.read_exact(HEAD_BYTES))
                reading = _read(receive, size_bytes)
                return Reply(await (aside(reading) if size_bytes > LARGE_BYTES else reading), code)
            finally:
                self._waiting -= 1

    def _schedule_liveness_check(self) -> None:
        """Schedule a check for a dead peer in `SILENCE_S` seconds.

        The check closes the connection if a request is still pending and the peer has sent nothing in that time.
        """
        self._liveness_timer = asyncio.get_running_loop().call_later(
            SILENCE_S, self._check_liveness, self._datagrams_received()
        )

    def _datagrams_received(self) -> int:
        """Return the number of UDP datagrams received on this connection."""
        return int(self._connection.stats().udp_rx_datagrams)

    def _check_liveness(self, received: int) -> None:
        self._liveness_timer = None
        if self._waiting and self._datagrams_received() == received:
            self.close("keepalive timed out")
        elif self._waiting:
            self._schedule_liveness_check()
            with suppress(NoDirectLink), told():
                self._connection.send_datagram(_PACKET)

    async def next_question(self) -> Stream:
        """Wait for the peer's next request, and return its stream.

        Raises:
            NoDirectLink: the link is closed.
        """
        with told():
            return Stream(await self._connection.accept_bi())

    async def open_frames(self) -> FrameWriter:
        """Open the connection's single outgoing stream for one-way messages (frames), which get no response.

        The peer must allow it by calling `frames`.

        Raises:
            NoDirectLink: the link is closed.
        """
        with told():
            return FrameWriter(await self._connection.open_uni())

    async def frames(self) -> AsyncIterator[bytes]:
        """Allow the peer to open its stream for one-way messages (frames), and yield the messages from it.

        Raises:
            NoDirectLink: the link is closed.
        """
        with told():
            self._connection.set_max_concurrent_uni_streams(1)
            reader = FrameReader(await self._connection.accept_uni())
        async for frame in reader.frames(QUESTION_BYTES_MAX):
            yield frame

    def close(self, why: str = "") -> None:
        """Close the connection, and send `why` to the peer as the reason."""
        self._connection.close(1 if why else 0, why.encode())

    def round_trip_ms(self) -> int | None:
        """Return the round-trip time of the current network path, or None if unknown."""
        rtt = self._connection.rtt()
        return None if rtt is None else int(rtt)


class BaseIncoming(Generic[C]):
    """An incoming connection attempt that has not been accepted yet. Subclasses set the connection class."""

    _connection_class: Callable[[Any], C]

    def __init__(self, incoming: Any) -> None:
        self._incoming = incoming

    async def accept(self) -> C:
        """Complete the QUIC handshake and return the connection.

        Raises:
            NoDirectLink: the handshake failed.
        """
        with told():
            return self._connection_class(await (await self._incoming.accept()).connect())

    async def refuse(self) -> None:
        """Reject the connection attempt."""
        with told():
            await self._incoming.refuse()


class Incoming(BaseIncoming[Connection]):
    """An incoming attempt to open a direct link."""

    _connection_class = Connection


class BaseSocket(Generic[C]):
    """Base class of sockets that open QUIC connections for one ALPN protocol, using the peer-to-peer library iroh.

    Subclasses set the class that wraps each connection.

    Attributes:
        key: the local public key.
        relays: the URLs of the operator's iroh relays (NAT traversal servers), as normalised by iroh.
    """

    _connection_class: Callable[[Any], C]

    def __init__(self, endpoint: Any, alpn: bytes, relays: Sequence[str]) -> None:
        self._endpoint = endpoint
        self._alpn = alpn
        self.key = bytes(endpoint.id().to_bytes())
        self.relays = tuple(relays)

    def address(self) -> Address:
        """Return the currently known addresses at which peers can dial this socket."""
        address = self._endpoint.addr()
        return Address(self.key, tuple(address.direct_addresses()), address.relay_url() or "")

    async def dial(self, address: Address) -> C:
        """Open a QUIC connection to the peer at `address`, which holds its public key and network addresses.

        Raises:
            NoDirectLink: no peer with that public key responds there.
        """
        import iroh

        with told():
            to = iroh.EndpointAddr(
                iroh.EndpointId.from_bytes(address.key), address.relay or None, list(address.addresses)
            )
            return self._connection_class(await self._endpoint.connect(to, self._alpn))


class Socket(BaseSocket[Connection]):
    """A QUIC socket, based on the iroh library, that opens and accepts direct links (connections to peers without an
    RMB relay).
    """

    _connection_class = Connection

    def __init__(
        self, endpoint: Any, relays: Sequence[str], *, public: str | None = None, metered: bool = False
    ) -> None:
        super().__init__(endpoint, ALPN, relays)
        self._public = (public,) if public else ()
        self._metered = metered

    def address(self) -> Address:
        """Return the known addresses at which peers can dial this socket.

        Loopback addresses are included only if the socket has no other addresses.
        """
        found = super().address()
        far = tuple(one for one in found.addresses if not one.startswith(_LOOPBACKS))
        addresses = tuple(dict.fromkeys(self._public + far)) or found.addresses
        return Address(self.key, addresses, found.relay, metered=self._metered)

    async def incoming(self) -> AsyncIterator[Incoming]:
        """Yield incoming connection attempts until the socket is closed."""
        while (one := await self._endpoint.accept_next()) is not None:
            yield Incoming(one)


@asynccontextmanager
async def open_socket(
    seed: bytes, listen: str, relays: Sequence[str] = (), *, public: str | None = None, metered: bool = False
) -> AsyncIterator[Socket]:
    """Open a socket for direct links, and close it on exit.

    Peers are told `public`, an `IP:PORT` that is forwarded to the socket, and whether this site is `metered`.
    See `open_endpoint` for the other arguments.
    """
    async with open_endpoint(seed, listen, relays, ALPN) as (endpoint, known):
        yield Socket(endpoint, known, public=public, metered=metered)


@asynccontextmanager
async def open_endpoint(
    seed: bytes, listen: str, relays: Sequence[str], alpn: bytes
) -> AsyncIterator[tuple[Any, tuple[str, ...]]]:
    """Open an iroh endpoint, and close it on exit. Yield the endpoint and its normalised relay URLs.

    Args:
        seed: the 32-byte secret from which the key pair is derived.
        listen: HOST:PORT. An empty host means all addresses; port 0 picks a free port.
        relays: URLs of iroh relays. Without any, no external server is contacted.
        alpn: the ALPN protocol identifier.

    Raises:
        CannotListen: iroh is not installed, a setting is invalid, or the address cannot be bound.
    """
    try:
        import iroh
        from iroh import iroh_ffi
    except ImportError:
        raise CannotListen(needs_extra("a direct link", "direct")) from None
    fast_copy.install(iroh_ffi)
    try:
        builder = iroh.EndpointBuilder()
        builder.apply_minimal()
        builder.secret_key(seed)
        builder.alpns([alpn])
        mode = iroh.RelayMode.custom_from_urls(list(relays)) if relays else iroh.RelayMode.disabled()
        known = mode.relay_map().urls() if relays else ()
        builder.relay_mode(mode)
    except iroh.IrohError as error:
        raise CannotListen(
            f"an iroh relay is named by its URL, such as https://relay.example.org: {_first_line(error)}"
        ) from None
    for address in sockets_for(listen):
        builder.bind_addr(address)
    try:
        endpoint = await builder.bind()
    except iroh.IrohError:
        raise CannotListen(
            f"cannot listen on {listen} for direct links: the port is taken, or this machine has no such address"
        ) from None
    try:
        if relays:
            with suppress(TimeoutError):
                async with asyncio.timeout(RELAY_S):
                    await endpoint.online()  # until then, the local address lacks the relay
        yield endpoint, tuple(known)
    finally:
        await finish(_close(endpoint), CLOSE_S)  # a program that stops may cancel this repeatedly


async def _close(endpoint: Any) -> None:
    import iroh

    with suppress(iroh.IrohError, TimeoutError):
        async with asyncio.timeout(CLOSE_S):
            await endpoint.close()


def sockets_for(listen: str) -> list[str]:
    """Return the local addresses to bind for the setting `listen` (`IP:PORT` or `:PORT`): one for IPv4 and, if
    available, one for IPv6.

    A family that `listen` does not cover is bound to loopback, because iroh would otherwise bind it to all interfaces.

    Raises:
        CannotListen: `listen` is not a valid address.
    """
    try:
        host, port = parse_address(listen)
        ip = ip_address(_HERE[4] if host == "localhost" else host) if host else None
    except ValueError:
        raise CannotListen(f"{listen!r} is not a valid address for direct links: expected IP:PORT or :PORT") from None
    if ip is None or (isinstance(ip, IPv6Address) and ip.is_unspecified):
        found = {family: address_text(host, port) for family, host in _ANYWHERE.items()}
    else:
        others = {family: address_text(host, 0) for family, host in _HERE.items() if family != ip.version}
        found = {ip.version: address_text(str(ip), port)} | others
    if not _has_ipv6():
        found.pop(6, None)
    return list(found.values())


def _has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as one:
            one.bind((_HERE[6], 0))
    except OSError:
        return False
    return True


@contextmanager
def told() -> Iterator[None]:
    """Context manager that re-raises timeouts and errors of iroh, the QUIC library, as `NoDirectLink`."""
    import iroh

    try:
        yield
    except iroh.IrohError as error:
        raise NoDirectLink(f"no direct link: {_first_line(error)}") from None
    except TimeoutError:
        raise NoDirectLink("no direct link: the peer stalled during a transfer") from None


def _first_line(error: Any) -> str:
    """Return the first line of an iroh error message, without Rust source locations."""
    return str(error.message()).partition("\n")[0].partition(" (/")[0]
