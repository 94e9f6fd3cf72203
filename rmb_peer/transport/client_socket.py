"""An asyncio WebSocket client for relay connections, built on the Sans-I/O API of `websockets`.

The library's asyncio client replies to every ping immediately. In rmb.1 a pong acknowledges all earlier messages, so
the protocol driver must decide when to send it (`protocol/held_pongs.py`).
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from types import TracebackType
from typing import Self, cast

from websockets.client import ClientProtocol
from websockets.exceptions import ConcurrencyError
from websockets.frames import CloseCode, Frame, Opcode
from websockets.http11 import Response
from websockets.protocol import State

from rmb_peer import __version__
from rmb_peer.protocol.link.outcomes import LinkBroken
from rmb_peer.protocol.user_agent import user_agent
from rmb_peer.runtime.network.aborting import abort
from rmb_peer.runtime.network.http_response import HttpResponse
from rmb_peer.transport.fragments import Fragments
from rmb_peer.transport.frame_writer import FrameWriter

CLOSE_S_MAX = 1.0
"""How long to wait for the relay's Close frame before aborting the connection.

Aborting loses nothing, because unacknowledged messages are resent.
"""

CLOSE_REASON_BYTES_MAX = 123
"""Maximum size of a WebSocket close reason: 125 bytes of control frame, less two for the code (RFC 6455, 5.5)."""

UNREAD_BYTES_MAX = 256 * 1024
"""Limit in bytes on received WebSocket messages that wait to be consumed. Above it, reading from the socket pauses.

The limit is about the size of a single read from the socket.
"""

MESSAGE_OVERHEAD_BYTES = 100
"""Memory overhead of one received, unread message: its Python object and queue entry.

It is added to the message's size when counting towards `UNREAD_BYTES_MAX`.
"""

_PONG = b"\x8a"
"""The first byte of a pong (RFC 6455, 5.2)."""


def read_response(response: Response) -> HttpResponse:
    """Convert the HTTP response to a WebSocket handshake into an `HttpResponse`."""
    return HttpResponse.read(response.status_code, response.headers.raw_items(), response.body)


class ClientSocket(asyncio.Protocol):
    """A gateway's WebSocket connection to a relay, created by `dialling.dial`.

    Attributes:
        transport: the underlying asyncio transport.
        answer: the relay's handshake response; set once `handshake` has returned.
        ping_listeners: called for each ping with the number of messages received before it, and the ping's payload. If
            a WebSocket subprotocol was negotiated, the pong has already been sent; otherwise a listener must send it.
        pong_listeners: called with the payload of each pong.
    """

    transport: asyncio.Transport
    answer: HttpResponse

    def __init__(self, protocol: ClientProtocol) -> None:
        self.ping_listeners: list[Callable[[int, bytes], None]] = []
        self.pong_listeners: list[Callable[[bytes], None]] = []
        self._protocol = protocol
        self._loop = asyncio.get_running_loop()
        self._handshake_done: asyncio.Future[None] = self._loop.create_future()
        self._lost: asyncio.Future[None] = self._loop.create_future()
        self._writable = asyncio.Event()
        self._writable.set()
        self._is_open = False
        self._take: Callable[[bytes | str], bool] | None = None
        self._messages = 0
        self._fragments = Fragments()
        self._unread: deque[bytes | str] = deque()
        self._unread_bytes = 0
        self._reading_paused = False
        self._closing = False
        self._reader: asyncio.Future[None] | None = None
        self._abort_timer: asyncio.TimerHandle | None = None

    def on_ping(self, messages: int, payload: bytes) -> None:
        """Tell `ping_listeners`. A program may assign its own function to this released name."""
        for listener in self.ping_listeners:
            listener(messages, payload)

    def on_pong(self, payload: bytes) -> None:
        """Like `on_ping`, for `pong_listeners`."""
        for listener in self.pong_listeners:
            listener(payload)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close the connection, with code 1011 if the block raised an exception."""
        await self.close(CloseCode.NORMAL_CLOSURE if error is None else CloseCode.INTERNAL_ERROR)

    @property
    def subprotocol(self) -> str | None:
        """The WebSocket subprotocol that the relay selected, if any."""
        return self._protocol.subprotocol

    async def handshake(self, headers: Mapping[str, str]) -> None:
        """Perform the WebSocket opening handshake.

        Args:
            headers: extra request headers.

        Raises:
            InvalidHandshake: the server did not accept the upgrade.
        """
        request = self._protocol.connect()
        request.headers.update({"User-Agent": user_agent(__version__), **headers})
        self._protocol.send_request(request)
        self._write()
        try:
            await self._handshake_done
            if self._protocol.handshake_exc is not None:
                raise self._protocol.handshake_exc
        except BaseException:
            self.transport.abort()
            raise

    async def recv(self) -> bytes | str:
        """Wait for the next message and return it.

        Raises:
            ConnectionClosed: the connection is closed and no buffered message is left.
            ConcurrencyError: another task is already waiting in `recv`.
        """
        while not self._unread:
            await self._wait_for_input()
        message = self._unread.popleft()
        self._unread_bytes -= len(message) + MESSAGE_OVERHEAD_BYTES
        if self._reading_paused and self._unread_bytes <= UNREAD_BYTES_MAX // 2:
            self._resume_reading()
        return message

    async def read_while(self, take: Callable[[bytes | str], bool]) -> None:
        """Pass each message to `take` as it arrives, until `take` returns false. No task has to wake for a message.

        Raises what `recv` or `take` raises.
        """
        while self._unread:
            if not take(await self.recv()):
                return
        self._take = take
        try:
            while self._take is not None:
                await self._wait_for_input()
        finally:
            self._take = None

    def write(self, payload: bytes, opcode: Opcode = Opcode.BINARY, *, more: bool = False) -> Awaitable[None] | None:
        """Write a frame; see `FrameWriter.add`. The caller must await the result, if there is one.

        That waits while the write buffer is full, and raises `ConnectionClosed` if the connection is closed or closing.
        """
        if not self._is_open:
            return self._raise_when_closed()
        self._outgoing.add(payload, opcode, more=more)
        return None if self._writable.is_set() else self._drain()

    async def send(self, message: bytes, *, more: bool = False) -> None:
        """Send one binary message, waiting while the write buffer is full.

        Args:
            message: the message to send.
            more: coalesce the write; the caller must follow up immediately with another message or `flush`.

        Raises:
            ConnectionClosed: the connection is closed or closing.
        """
        await self._send(message, Opcode.BINARY, more=more)

    def flush(self) -> None:
        """Write the messages that were buffered by `send(more=True)`."""
        self._outgoing.flush()

    async def ping(self, payload: bytes) -> None:
        """Send a ping. Do not wait for a full write buffer, because the caller must be able to time out.

        Raises:
            ConnectionClosed: the connection is closed or closing.
        """
        if not self._is_open:
            await self._raise_when_closed()
        self._outgoing.add(payload, Opcode.PING)

    async def pong(self, payload: bytes) -> None:
        """Send a pong.

        Raises:
            ConnectionClosed: the connection is closed or closing.
        """
        await self._send(payload, Opcode.PONG)

    def send_pongs(self, payloads: Iterable[bytes]) -> None:
        """Send a few unsolicited pongs without waiting. Do nothing if the connection is closed or closing."""
        if self._protocol.state is State.OPEN:
            for payload in payloads:
                self._protocol.send_pong(payload)
            self._write()

    async def close(self, code: int = CloseCode.NORMAL_CLOSURE, reason: str = "") -> None:
        """Close the connection and wait until it is closed.

        Unread messages are discarded, because they could delay the relay's Close frame.
        """
        self._closing = True
        self._unread.clear()
        self._unread_bytes = 0
        self._resume_reading()
        if self._protocol.state is State.OPEN:
            self._protocol.send_close(code, reason)
            self._write()
        await asyncio.shield(self._lost)

    async def close_broken(self, error: LinkBroken) -> None:
        """Close the WebSocket with code 1002 (protocol error), because the relay violated the rmb.2 protocol.

        The text of `error` is sent as the close reason (protocol/link, rule 7).
        """
        reason = str(error).encode()[:CLOSE_REASON_BYTES_MAX].decode(errors="ignore")
        await self.close(CloseCode.PROTOCOL_ERROR, reason)

    # --- called by asyncio --------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        self._outgoing = FrameWriter(self.transport, masked=True)

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake all tasks that are waiting on the connection."""
        self._protocol.receive_eof()
        self._is_open = False
        if self._abort_timer is not None:
            self._abort_timer.cancel()
        self._lost.set_result(None)
        self._writable.set()
        self._wake(self._handshake_done)
        self._wake(self._reader)

    def pause_writing(self) -> None:
        """Make `send` wait until the write buffer has drained. asyncio calls this when that buffer is full."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Let tasks that are waiting in `send` continue. asyncio calls this when the write buffer has drained."""
        self._writable.set()

    def data_received(self, data: bytes) -> None:
        """Parse received bytes and dispatch the complete frames."""
        self._protocol.receive_data(data)
        self._received()

    def eof_received(self) -> None:
        """Pass EOF to the WebSocket parser; asyncio then closes the connection."""
        self._protocol.receive_eof()
        self._received()

    # ------------------------------------------------------------------------------------------------------------------

    def _received(self) -> None:
        events = self._protocol.events_received()
        self._write(answers=self.subprotocol is not None)
        for event in events:
            if isinstance(event, Frame):
                self._frame(event)
            elif isinstance(event, Response):
                self.answer = read_response(event)
                self._wake(self._handshake_done)

    def _frame(self, frame: Frame) -> None:
        match self._fragments.add(frame):
            case Opcode.BINARY, payload if not self._closing:
                self._message(payload)
            case Opcode.TEXT, payload if not self._closing:
                self._text(payload)
            case Opcode.PING, payload:
                self.on_ping(self._messages, payload)
            case Opcode.PONG, payload:
                self.on_pong(payload)

    def _text(self, payload: bytes) -> None:
        try:
            message = payload.decode()
        except UnicodeDecodeError as error:  # RFC 6455, 8.1
            self._protocol.fail(CloseCode.INVALID_DATA, f"{error.reason} at position {error.start}")
            self._write()
            self._closing = True
        else:
            self._message(message)

    def _message(self, message: bytes | str) -> None:
        self._messages += 1
        reader = self._reader
        if self._take is None or reader is None or reader.done():
            self._queue(message)
            return
        try:
            if not self._take(message):
                self._take = None
                self._wake(reader)
        except Exception as error:  # noqa: BLE001  # `read_while` raises it
            reader.set_exception(error)

    def _queue(self, message: bytes | str) -> None:
        self._unread.append(message)
        self._unread_bytes += len(message) + MESSAGE_OVERHEAD_BYTES
        self._wake(self._reader)
        if self._unread_bytes > UNREAD_BYTES_MAX and not self.transport.is_closing():
            self._reading_paused = True
            self.transport.pause_reading()

    async def _wait_for_input(self) -> None:
        if self._lost.done():
            raise self._protocol.close_exc
        if self._reader is not None:
            raise ConcurrencyError("another task is reading")
        self._reader = self._loop.create_future()
        try:
            await self._reader
        finally:
            self._reader = None

    async def _send(self, payload: bytes, opcode: Opcode, *, more: bool = False) -> None:
        if (sending := self.write(payload, opcode, more=more)) is not None:
            await sending

    async def _drain(self) -> None:
        self._outgoing.flush()
        await self._writable.wait()
        if self._lost.done():
            raise self._protocol.close_exc

    async def _raise_when_closed(self) -> None:
        await asyncio.shield(self._lost)
        raise self._protocol.close_exc

    def _write(self, *, answers: bool = True) -> None:
        """Write the library's pending output, with its automatic pongs only if `answers`, and note its state."""
        self._is_open = self._protocol.state is State.OPEN
        self._outgoing.flush()
        frames = [data for data in self._protocol.data_to_send() if answers or data[:1] != _PONG]
        if frames and not self.transport.is_closing():
            self.transport.write(b"".join(frames))
            if not frames[-1]:  # an empty chunk signals EOF
                self.transport.close()
        if self._protocol.close_expected() and self._abort_timer is None:
            self._abort_timer = self._loop.call_later(CLOSE_S_MAX, abort, self.transport)

    def _resume_reading(self) -> None:
        self._reading_paused = False
        if not self.transport.is_closing():
            self.transport.resume_reading()

    def _wake(self, waiting: asyncio.Future[None] | None) -> None:
        if waiting is not None and not waiting.done():
            waiting.set_result(None)
