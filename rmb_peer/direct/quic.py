"""The driver on the package iroh: a socket with a key, connections, and one stream for each question.

Only this file knows the package. It is an extra, and is imported when a socket is opened.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from io import BytesIO
from ipaddress import IPv6Address, ip_address
from typing import Any

from rmb_peer.direct import fast_copy
from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.frames import ALPN, HEAD_BYTES, QUESTION_BYTES_MAX, Reply
from rmb_peer.direct.errors import CannotListen, NoDirectLink
from rmb_peer.direct.side_loop import aside
from rmb_peer.runtime.address import address_text, parse_address

QUESTIONS_MAX = 512
"""Questions that one peer may have under way. More wait at the peer."""

PIECE_BYTES = 1025 * 1024
"""How much of an answer is copied at a time: a MiB of content, and its head."""

LARGE_BYTES = 256 * 1024
"""Longer answers are copied in another thread."""

LENGTH_BYTES = 4

READ_BYTES = 64 * 1024
"""Frames are read so many bytes at a time: a call into the package costs more than many of them."""

STALLED_S = 60.0
"""The other side may take this long for a question, and for each piece of an answer."""

SILENCE_S = 3.0
"""While somebody waits for an answer, a packet goes out this often, and is acknowledged at once. When nothing at all
has come until the next one, the other program is gone. QUIC itself would notice after 15 s and more."""

RELAY_S = 5.0
"""How long to wait for an iroh relay. One that comes later is used, too."""

_PACKET = bytes(100)
"""That packet. Nobody reads it: the other side's package keeps the last 1.25 MB of such packets, so it must not be so
small that their number counts."""

CLOSE_S = 1.0
"""How long to wait until the other sides know that a socket is closed."""

_ANYWHERE = {4: "0.0.0.0", 6: "::"}  # noqa: S104 - as the operator asks
_HERE = {4: "127.0.0.1", 6: "::1"}
_LOOPBACKS = ("127.", "[::1]")


class Stream:
    """A question of the other side, which takes one answer."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    async def read(self) -> bytes:
        """The whole question.

        Raises:
            NoDirectLink: it is too large or does not come, or the link broke.
        """
        with told():
            async with asyncio.timeout(STALLED_S):
                return bytes(await self._stream.recv().read_to_end(QUESTION_BYTES_MAX))

    async def answer(self, reply: Reply) -> None:
        """Send the whole answer.

        Raises:
            NoDirectLink: nobody waits for it any more, or takes it.
        """
        send = self._stream.send()
        with told():
            if len(reply.payload) > LARGE_BYTES:
                await send.set_priority(-1)  # small answers go past it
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
    payload = BytesIO(bytes(size_bytes))  # filled in place, and handed out without a copy
    while left := size_bytes - payload.tell():
        payload.write(await receive.read_exact(min(PIECE_BYTES, left)))
    return payload.getvalue()


class FrameWriter:
    """A one-way stream to a peer. A frame is a length and a body."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    async def write(self, bodies: Iterable[bytes]) -> None:
        """Write frames.

        Raises:
            NoDirectLink: the connection is gone.
        """
        with told():
            await self._stream.write_all(b"".join(len(body).to_bytes(LENGTH_BYTES) + body for body in bodies))

    async def finish(self) -> None:
        """Write no more, and wait until the peer has everything.

        Raises:
            NoDirectLink: it will not.
        """
        with told():
            await self._stream.finish()
            await self._stream.stopped()


class FrameReader:
    """A one-way stream from a peer."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    async def frames(self, bytes_max: int) -> AsyncIterator[bytes]:
        """Bodies until the stream ends, or a frame is too large."""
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
    """An encrypted connection.

    Attributes:
        key: of the other side; the handshake has proven it.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.key = bytes(connection.remote_id().to_bytes())
        self._waiting = 0
        self._listening: asyncio.TimerHandle | None = None
        connection.set_max_concurrent_bi_streams(QUESTIONS_MAX)
        connection.set_max_concurrent_uni_streams(0)

    async def ask(self, question: bytes) -> Reply:
        """Send a question and wait for the whole answer.

        Raises:
            NoDirectLink: the link broke.
        """
        with told():
            stream = await self._connection.open_bi()
            send, receive = stream.send(), stream.recv()
            self._waiting += 1
            try:
                await send.write_all(question)
                await send.finish()
                if self._listening is None:
                    self._listen()
                code, size_bytes = Reply.read_head(await receive.read_exact(HEAD_BYTES))
                reading = _read(receive, size_bytes)
                return Reply(await (aside(reading) if size_bytes > LARGE_BYTES else reading), code)
            finally:
                self._waiting -= 1

    def _listen(self) -> None:
        """Look again after `SILENCE_S` whether anything has come."""
        self._listening = asyncio.get_running_loop().call_later(SILENCE_S, self._look, self._heard())

    def _heard(self) -> int:
        """Packets that have come."""
        return int(self._connection.stats().udp_rx_datagrams)

    def _look(self, heard: int) -> None:
        self._listening = None
        if self._waiting and self._heard() == heard:
            self.close("you have stopped answering")
        elif self._waiting:
            self._listen()
            with suppress(NoDirectLink), told():
                self._connection.send_datagram(_PACKET)

    async def next_question(self) -> Stream:
        """Wait for the next question of the other side.

        Raises:
            NoDirectLink: the link is closed.
        """
        with told():
            return Stream(await self._connection.accept_bi())

    async def open_frames(self) -> FrameWriter:
        """Open the one stream of frames to the other side; it has to ask for them with `frames`.

        Raises:
            NoDirectLink: the link is closed.
        """
        with told():
            return FrameWriter(await self._connection.open_uni())

    async def frames(self) -> AsyncIterator[bytes]:
        """Let the other side open its stream, and read that.

        Raises:
            NoDirectLink: the link is closed.
        """
        with told():
            self._connection.set_max_concurrent_uni_streams(1)
            reader = FrameReader(await self._connection.accept_uni())
        async for frame in reader.frames(QUESTION_BYTES_MAX):
            yield frame

    def close(self, why: str = "") -> None:
        """Close it; the other side hears why."""
        self._connection.close(1 if why else 0, why.encode())

    def round_trip_ms(self) -> int | None:
        """Of the path in use."""
        rtt = self._connection.rtt()
        return None if rtt is None else int(rtt)


class Incoming:
    """Somebody who has knocked."""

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
        with told():
            await self._incoming.refuse()


class Socket:
    """A UDP port that dials and is dialled.

    Attributes:
        key: our public key.
        relays: the iroh relays of the operator, as the package writes them.
    """

    def __init__(self, endpoint: Any, relays: Sequence[str]) -> None:
        self._endpoint = endpoint
        self.key = bytes(endpoint.id().to_bytes())
        self.relays = tuple(relays)

    def address(self) -> Address:
        """Where others may dial us, as far as it is known. Loopback counts when there is nothing else."""
        address = self._endpoint.addr()
        found = tuple(address.direct_addresses())
        far = tuple(one for one in found if not one.startswith(_LOOPBACKS))
        return Address(self.key, far or found, address.relay_url() or "")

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
            return Connection(await self._endpoint.connect(to, ALPN))

    async def incoming(self) -> AsyncIterator[Incoming]:
        """Everybody who knocks, until the socket is closed."""
        while (one := await self._endpoint.accept_next()) is not None:
            yield Incoming(one)


@asynccontextmanager
async def open_socket(seed: bytes, listen: str, relays: Sequence[str] = ()) -> AsyncIterator[Socket]:
    """Open a socket, and close it in the end; see `open_endpoint`."""
    async with open_endpoint(seed, listen, relays, ALPN) as (endpoint, known):
        yield Socket(endpoint, known)


@asynccontextmanager
async def open_endpoint(
    seed: bytes, listen: str, relays: Sequence[str], alpn: bytes
) -> AsyncIterator[tuple[Any, tuple[str, ...]]]:
    """Open an endpoint of the package, and close it in the end. Yields it and its relays as the package writes them.

    Args:
        seed: 32 bytes, secret; of them the key is made.
        listen: HOST:PORT; without host on all addresses, with port 0 on a free one.
        relays: URLs of iroh relays. Without one no server is talked to.
        alpn: the protocol that is spoken.

    Raises:
        CannotListen: it cannot be had; the text says why.
    """
    try:
        import iroh
        from iroh import iroh_ffi
    except ImportError:
        raise CannotListen("direct links need the package iroh: run `pip install 'rmb-peer[direct]'`") from None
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
                    await endpoint.online()  # until then our address does not name the relay
        yield endpoint, tuple(known)
    finally:
        with suppress(iroh.IrohError, TimeoutError):
            async with asyncio.timeout(CLOSE_S):
                await endpoint.close()


def sockets_for(listen: str) -> list[str]:
    """One address for each family: for one that is not named, the package would listen everywhere.

    Raises:
        CannotListen: it is no address.
    """
    try:
        host, port = parse_address(listen)
        ip = ip_address(_HERE[4] if host == "localhost" else host) if host else None
    except ValueError:
        raise CannotListen(f"{listen!r} is no address for direct links: expected IP:PORT or :PORT") from None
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
    """The package's errors as ours."""
    import iroh

    try:
        yield
    except iroh.IrohError as error:
        raise NoDirectLink(f"no direct link: {_first_line(error)}") from None
    except TimeoutError:
        raise NoDirectLink("no direct link: the other side has stopped in the middle") from None


def _first_line(error: Any) -> str:
    """What went wrong, without the places in the package's source."""
    return str(error.message()).partition("\n")[0].partition(" (/")[0]
