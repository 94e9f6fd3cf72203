"""Server side of a WebSocket: aiohttp performs the handshake, and the Sans-I/O API of `websockets` has the frames.

aiohttp's own WebSocket keeps its request alive, which uses more memory than the session (`upgrade.py`). This one also

- returns the statuses of spec rmb 4.3 for invalid handshakes;
- exposes pings and pongs to the caller;
- reports how many bytes have been sent, and whether bytes of an unfinished message keep arriving;
- reads the client's last frames during the closing handshake, also after an oversized message: closing a socket with
  unread bytes would reset it, and the client would never see the reason.

The library's automatic replies are discarded, because in rmb.1 a pong must wait until earlier messages are stored.
"""

import asyncio
import base64
import binascii
from collections.abc import Awaitable, Callable
from contextlib import suppress

from aiohttp import WSCloseCode, hdrs, web
from multidict import CIMultiDictProxy
from websockets.frames import Close, CloseCode, Frame, Opcode
from websockets.protocol import State
from websockets.server import ServerProtocol
from websockets.utils import accept_key

from relay.connections.upgrade import drained, read_on, takes_no_more
from rmb_peer.runtime.network.aborting import abort
from rmb_peer.transport.fragments import Fragments
from rmb_peer.transport.frame_writer import FrameWriter
from rmb_peer.transport.socket_capacity import socket_capacity
from rmb_peer.transport.tcp import backlog_position, limit_buffers, shortest_round_trip_s, silent_s

CLOSE_S_MAX = 2.0
"""Seconds to wait for the WebSocket closing handshake before aborting the connection.

The value is meant to cover two slow round trips.
"""

CLOSE_TEXT_BYTES_MAX = 123
"""Maximum size of a Close reason: 125 bytes of control frame payload minus the two-byte code (RFC 6455, 5.5)."""

SUPERSEDED = 4001
"""Private close code: a newer connection has the same twin and session id (RFC 6455, 7.4.2: 4000 and up are free)."""

UNREAD_BYTES_MAX = 64 * 1024
"""Bytes in the queue of received frames above which reading from the socket pauses.

A single read may take the queue over this limit. The value was chosen by estimate.
"""

FRAME_OVERHEAD_BYTES = 100
"""Estimated bytes of memory that a received frame takes in the queue besides its payload: two objects and a list slot.
"""

LOST = -1
BROKEN = -2
"""Values that `ClientSocket.receive` returns in place of a frame's opcode when the connection has ended.

`LOST` means that the connection was lost, `BROKEN` that it was closed for a protocol violation.
"""

TAKEN = -3
"""What `ClientSocket.receive` returns in that place after its `take` has asked for a pause."""

_VERSION = "13"
_KEY_BYTES = 16

Heard = tuple[int, bytes]
"""What `ClientSocket.receive` returns: a WebSocket frame's opcode and its payload.

If the connection has ended, the first item is `LOST` (disconnected) or `BROKEN` (protocol violation, with the reason as
the second item).
"""


class BadHandshake(Exception):
    """An invalid WebSocket upgrade request; the message names the missing or wrong header."""


def wants_websocket(headers: CIMultiDictProxy[str]) -> bool:
    """Return whether the headers request a WebSocket upgrade. Case, method and path are ignored (spec rmb 4.3)."""
    return _has_token(headers, hdrs.CONNECTION, "upgrade") and _has_token(headers, hdrs.UPGRADE, "websocket")


def offers(headers: CIMultiDictProxy[str], subprotocol: str) -> bool:
    """Return whether the client offers this subprotocol (RFC 6455, 11.3.4: case-sensitive, headers are combined)."""
    lists = headers.getall(hdrs.SEC_WEBSOCKET_PROTOCOL, [])
    return any(part.strip() == subprotocol for text in lists for part in text.split(","))


def check_handshake(headers: CIMultiDictProxy[str]) -> None:
    """Validate the WebSocket version and key headers (spec rmb 4.3, row 8).

    Raises:
        BadHandshake: the key or version is missing or invalid.
    """
    if headers.get(hdrs.SEC_WEBSOCKET_VERSION, "").strip() != _VERSION:
        raise BadHandshake(f"Sec-WebSocket-Version must be {_VERSION}")
    try:
        key = base64.b64decode(headers.get(hdrs.SEC_WEBSOCKET_KEY, "").strip(), validate=True)
    except (binascii.Error, ValueError):
        key = b""
    if len(key) != _KEY_BYTES:
        raise BadHandshake(f"Sec-WebSocket-Key must be {_KEY_BYTES} bytes in base64")


async def _drop(heard: Heard) -> None:
    """Discard a frame that arrives during the closing handshake."""


class ClientSocket:
    """The server side of one accepted WebSocket. Create it with `accept`.

    Attributes:
        protocol: the aiohttp protocol object of the connection.
    """

    __slots__ = (
        "_broken",
        "_closing",
        "_fragments",
        "_lost",
        "_outgoing",
        "_parser",
        "_reading_paused",
        "_received",
        "_reported_bytes_max",
        "_sent_bytes",
        "_take",
        "_transport",
        "_unread_bytes",
        "_waiter",
        "protocol",
    )

    def __init__(
        self, protocol: web.RequestHandler, transport: asyncio.Transport, message_bytes_max: int, told_bytes_max: int
    ) -> None:
        self.protocol = protocol
        self._transport = transport
        self._reported_bytes_max = told_bytes_max
        self._outgoing = FrameWriter(transport)
        self._parser = ServerProtocol(state=State.OPEN, max_size=message_bytes_max)
        self._fragments = Fragments()
        self._received: list[Heard] = []
        """Queue of received frames. A list, because an empty deque is larger than the rest of this object."""
        self._unread_bytes = 0
        self._reading_paused = False
        self._lost = False
        self._broken: Close | None = None
        """The code and reason with which to answer the client's protocol violation."""
        self._closing = False
        self._waiter: asyncio.Future[None] | None = None
        self._take: Callable[[bytes], bool] | None = None
        self._sent_bytes = 0

    @classmethod
    async def accept(
        cls,
        request: web.Request,
        message_bytes_max: int,
        subprotocol: str | None = None,
        envelope_bytes_max: int | None = None,
    ) -> "ClientSocket":
        """Send the 101 response and return the WebSocket. Call after `wants_websocket` and `check_handshake`.

        Args:
            request: the upgrade request.
            message_bytes_max: larger messages close the connection with 1009.
            subprotocol: the selected subprotocol, if any (RFC 6455, 4.2.2).
            envelope_bytes_max: the limit to report in a 1009 Close frame, if it differs from `message_bytes_max`.
        """
        protocol = request.protocol
        transport = request.transport
        if transport is None:
            raise ConnectionResetError("the client left during the handshake")
        await _SwitchingProtocols(request.headers[hdrs.SEC_WEBSOCKET_KEY].strip(), subprotocol).prepare(request)
        limit_buffers(transport)
        socket = cls(protocol, transport, message_bytes_max, envelope_bytes_max or message_bytes_max)
        read_on(protocol, socket)
        return socket

    @property
    def drained_bytes(self) -> int:
        """The approximate total of payload bytes that this socket has passed to the operating system for sending.

        It grows only while the client accepts data.
        """
        return self._sent_bytes - self._transport.get_write_buffer_size() - self._outgoing.size_bytes

    @property
    def blocked(self) -> bool:
        """Whether the transport's write buffer holds unsent bytes."""
        return self._transport.get_write_buffer_size() > 0

    def backlog_position(self) -> int:
        """Return how far the client has acknowledged a backlog; see `tcp.backlog_position`."""
        return backlog_position(self._transport)

    def capacity(self) -> int:
        """Return how many bytes can be written now without delaying later frames noticeably."""
        return socket_capacity(self._transport)

    def shortest_round_trip_s(self) -> float:
        """Return TCP's shortest round trip; see `tcp.shortest_round_trip_s`."""
        return shortest_round_trip_s(self._transport)

    def silent_s(self) -> float | None:
        """Return the seconds since the last byte from the client, or `None` if the OS does not report it."""
        return silent_s(self._transport)

    @property
    def unread(self) -> int:
        """The number of received frames that `receive` can return without waiting."""
        return len(self._received)

    async def receive(self, take: Callable[[bytes], bool] | None = None) -> Heard:
        """Return the next frame, including pings and pongs, as (opcode, payload).

        The first item is `LOST` if the connection is lost, or `BROKEN` after a protocol violation. Only one task may
        wait at a time.

        During the wait, each binary message that arrives alone goes to `take` instead, which saves waking the task.
        Once `take` returns false, the result is `TAKEN`.
        """
        while not self._received:
            if self._broken is not None:
                return await self._close_on_violation(self._broken)
            if self._lost:
                return LOST, b""
            self._waiter = asyncio.get_running_loop().create_future()
            self._take = take
            try:
                await self._waiter
            finally:
                self._waiter = self._take = None
        heard = self._received.pop(0)
        self._unread_bytes -= len(heard[1]) + FRAME_OVERHEAD_BYTES
        if self._reading_paused and self._unread_bytes <= UNREAD_BYTES_MAX // 2:
            self._reading_paused = False
            if not self._transport.is_closing():
                self._transport.resume_reading()
        return heard

    async def send(self, data: bytes, *, more: bool = False) -> None:
        """Write one binary message, waiting while the transport's buffer is full.

        Args:
            data: the message.
            more: buffer the message, because another `send` or a `flush` follows immediately.

        Raises:
            ConnectionError: the connection is lost.
        """
        if (sending := self.write(data, more=more)) is not None:
            await sending

    def write(self, data: bytes, opcode: Opcode = Opcode.BINARY, *, more: bool = False) -> Awaitable[None] | None:
        """Write a frame; see `FrameWriter.add`. If the transport's buffer is full, return what the caller must await.

        Raises:
            ConnectionError: the connection is lost.
        """
        if self._closing or self._transport.is_closing():
            raise ConnectionResetError("the connection is closing")
        if opcode is Opcode.BINARY:
            self._sent_bytes += len(data)
        self._outgoing.add(data, opcode, more=more)
        if not takes_no_more(self.protocol):
            return None
        self._outgoing.flush()
        return drained(self.protocol)

    def flush(self) -> None:
        """Write the messages that were buffered with `more=True`."""
        self._outgoing.flush()

    async def ping(self, payload: bytes) -> None:
        """Write a ping.

        Raises:
            ConnectionError: the connection is gone.
        """
        await self._send_frame(payload, Opcode.PING)

    def ping_now(self, payload: bytes) -> None:
        """Write a ping without waiting for the transport's buffer. Do nothing if the connection is closing."""
        if not self._closing:
            self._outgoing.add(payload, Opcode.PING)

    async def pong(self, payload: bytes) -> None:
        """Write a pong.

        Raises:
            ConnectionError: the connection is gone.
        """
        await self._send_frame(payload, Opcode.PONG)

    async def close(self, code: int, text: str, on_frame: Callable[[Heard], Awaitable[None]] = _drop) -> bool:
        """Send a Close frame, wait briefly for the client's Close, close the socket, and return whether that came.

        Args:
            code: the close code (RFC 6455, 7.4).
            text: the human-readable reason, at most 123 bytes.
            on_frame: receives the frames that arrive before the client's Close; by default they are discarded.
        """
        is_answered = False
        try:
            async with asyncio.timeout(CLOSE_S_MAX):
                await self._send_close(code, text)
                while (heard := await self.receive())[0] not in (Opcode.CLOSE, LOST, BROKEN):
                    await on_frame(heard)
                is_answered = heard[0] == Opcode.CLOSE
        except (TimeoutError, ConnectionError):
            abort(self._transport)
        self._finish()
        return is_answered

    async def answer_close(self) -> None:
        """Respond to the client's Close frame and close the socket."""
        try:
            async with asyncio.timeout(CLOSE_S_MAX):
                await self._send_close(WSCloseCode.OK, "")
        except (TimeoutError, ConnectionError):
            abort(self._transport)
        self._finish()

    def abort(self) -> None:
        """Abort the connection, discarding unsent data."""
        abort(self._transport)

    # --- callbacks from aiohttp ---------------------------------------------------------------------------------------

    def feed_data(self, data: bytes) -> tuple[bool, bytes]:
        """Parse received bytes. Always return `(False, b"")`, which tells aiohttp to keep reading."""
        frames = self._parse(data) if self._broken is None else []
        waiter = self._waiter
        is_alone = len(frames) == 1 and frames[0][0] is Opcode.BINARY and self._broken is None
        if self._take is None or waiter is None or waiter.done() or not is_alone:
            self._queue(frames)
        else:
            try:
                if not self._take(frames[0][1]):
                    self._queue([(TAKEN, b"")])
            except Exception as error:  # noqa: BLE001  # `receive` raises it
                waiter.set_exception(error)
        return False, b""

    def feed_eof(self) -> None:
        """Mark the connection as lost because its input has ended, and wake the task that waits in `receive`."""
        self._lost = True
        self._wake_reader()

    # --- internals ----------------------------------------------------------------------------------------------------

    def _parse(self, data: bytes) -> list[Heard]:
        """Return the messages and control frames that `data` completes, up to a protocol violation."""
        parser = self._parser
        parser.receive_data(data)
        parser.data_to_send()
        frames: list[Heard] = []
        for event in parser.events_received():
            if isinstance(event, Frame) and (heard := self._fragments.add(event)) is not None:
                if heard[0] is Opcode.TEXT and (violation := _text_violation(heard[1])) is not None:
                    self._broken = violation
                    return frames
                frames.append(heard)
        if parser.parser_exc is not None:
            self._broken = parser.close_sent
        return frames

    def _queue(self, frames: list[Heard]) -> None:
        self._received += frames
        for _, payload in frames:
            self._unread_bytes += len(payload) + FRAME_OVERHEAD_BYTES
        if self._unread_bytes > UNREAD_BYTES_MAX and not self._transport.is_closing():
            self._reading_paused = True
            self._transport.pause_reading()
        if self._received or self._broken is not None:
            self._wake_reader()

    def _wake_reader(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _send_frame(self, data: bytes, opcode: Opcode) -> None:
        if (sending := self.write(data, opcode)) is not None:
            await sending

    async def _send_close(self, code: int, text: str) -> None:
        await self._send_frame(Close(code, text).serialize(), Opcode.CLOSE)
        self._closing = True

    async def _close_on_violation(self, broken: Close) -> Heard:
        """Send a Close frame for the client's protocol violation, and wait briefly for the client to disconnect.

        Return `(BROKEN, reason)`. `BROKEN` marks a protocol violation, and `reason` describes it in UTF-8.
        """
        reason = broken.reason
        if broken.code == WSCloseCode.MESSAGE_TOO_BIG:
            reason = f"message is too large: at most {self._reported_bytes_max} bytes are accepted"
        text = reason.encode()[:CLOSE_TEXT_BYTES_MAX].decode(errors="ignore")
        try:
            async with asyncio.timeout(CLOSE_S_MAX):
                if not self._closing:
                    await self._send_close(broken.code, text)
                await _Sink(self._transport).gone
        except (TimeoutError, ConnectionError):
            abort(self._transport)
        return BROKEN, reason.encode()

    def _finish(self) -> None:
        """Flush and close the socket; abort it after `CLOSE_S_MAX`, so that a stalled client cannot keep it open."""
        self._outgoing.flush()
        self._transport.close()
        asyncio.get_running_loop().call_later(CLOSE_S_MAX, abort, self._transport)


class _SwitchingProtocols(web.StreamResponse):
    """The HTTP 101 response to a WebSocket handshake (RFC 6455, 4.2.2)."""

    def __init__(self, key: str, subprotocol: str | None) -> None:
        super().__init__(status=101)
        self.headers[hdrs.UPGRADE] = "websocket"
        self.headers[hdrs.CONNECTION] = "upgrade"
        self.headers[hdrs.SEC_WEBSOCKET_ACCEPT] = accept_key(key)
        if subprotocol is not None:
            self.headers[hdrs.SEC_WEBSOCKET_PROTOCOL] = subprotocol


class _Sink(asyncio.Protocol):
    """asyncio protocol that discards all further input until the peer closes the connection."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self.gone: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._predecessor = transport.get_protocol()
        transport.set_protocol(self)
        transport.resume_reading()
        if transport.can_write_eof():  # not with TLS
            with suppress(OSError):  # already lost; `connection_lost` follows
                transport.write_eof()  # many clients close only after the server's EOF

    def connection_lost(self, exc: Exception | None) -> None:
        self._predecessor.connection_lost(exc)  # aiohttp keeps a list of its connections
        if not self.gone.done():
            self.gone.set_result(None)

    def pause_writing(self) -> None:
        self._predecessor.pause_writing()

    def resume_writing(self) -> None:
        self._predecessor.resume_writing()


def _text_violation(message: bytes) -> Close | None:
    """Return the code and reason for a text message that is not UTF-8 (RFC 6455, 8.1)."""
    try:
        message.decode()
    except UnicodeDecodeError as error:
        return Close(CloseCode.INVALID_DATA, f"{error.reason} at position {error.start}")
    return None


def _has_token(headers: CIMultiDictProxy[str], name: str, token: str) -> bool:
    lists = headers.getall(name, [])
    return any(part.strip().lower() == token for text in lists for part in text.split(","))
