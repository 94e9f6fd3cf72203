"""One WebSocket to a relay on asyncio: the Sans-I/O client of `websockets` speaks the protocol, this moves the bytes.

The library's asyncio client would answer every ping at once. In rmb.1 a pong tells the relay that all earlier messages
are safe, so the speaker decides when to send it (`protocol/held_pongs.py`).
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Self, cast

from websockets.client import ClientProtocol
from websockets.exceptions import ConcurrencyError
from websockets.frames import CloseCode, Frame, Opcode
from websockets.http11 import Response
from websockets.protocol import State

from rmb_peer import __version__
from rmb_peer.protocol.link.outcomes import LinkBroken
from rmb_peer.runtime.former_names import keep_former_names
from rmb_peer.runtime.http_response import Answer

keep_former_names(__name__)

CLOSE_S_MAX = 1.0
"""Longest wait for the other side's Close. What has not ended is sent again in any case."""

CLOSE_REASON_BYTES_MAX = 123
"""RFC 6455, 5.5: a control frame holds 125 bytes, two of them the code."""

UNREAD_BYTES_MAX = 256 * 1024
"""Bytes of waiting messages above which the socket is not read: about one read's worth."""

MESSAGE_OVERHEAD_BYTES = 100
"""What a waiting message costs besides its bytes: an object and its place in a queue."""

GATHERED_BYTES_MAX = 64 * 1024
"""Frames that wait for more are written at this size; it is also asyncio's limit for a full transport."""

_PONG = bytes([0x80 | Opcode.PONG])
"""First byte of a pong (RFC 6455, 5.2)."""


def read_response(response: Response) -> Answer:
    """The answer to a handshake."""
    return Answer.read(response.status_code, response.headers.raw_items(), response.body)


class ClientSocket(asyncio.Protocol):
    """One connection; `dialling.dial` makes it.

    Attributes:
        transport: of the connection.
        answer: of the relay to the handshake; there is one when `handshake` has returned.
        on_ping: called with the number of messages that came before the ping, and its payload. With a subprotocol the
            ping is answered already, else the caller has to.
        on_pong: called with the payload.
    """

    transport: asyncio.Transport
    answer: Answer

    def __init__(self, protocol: ClientProtocol) -> None:
        """Drive this; its handshake has not begun."""
        self.on_ping: Callable[[int, bytes], None] = lambda messages_before, payload: None
        self.on_pong: Callable[[bytes], None] = lambda payload: None
        self._protocol = protocol
        self._loop = asyncio.get_running_loop()
        self._answered: asyncio.Future[None] = self._loop.create_future()
        self._lost: asyncio.Future[None] = self._loop.create_future()
        self._writable = asyncio.Event()
        self._writable.set()
        self._gathered: list[bytes] = []
        self._gathered_bytes = 0
        self._messages = 0
        self._fragments = bytearray()
        self._is_text = False
        self._unread: deque[bytes | str] = deque()
        self._unread_bytes = 0
        self._held_up = False
        self._closing = False
        self._reader: asyncio.Future[None] | None = None
        self._cut: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> Self:
        """Close the connection at the end of the block."""
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close; an error that leaves the block is told as 1011."""
        await self.close(CloseCode.NORMAL_CLOSURE if error is None else CloseCode.INTERNAL_ERROR)

    @property
    def subprotocol(self) -> str | None:
        """The one that the relay selected."""
        return self._protocol.subprotocol

    async def handshake(self, headers: Mapping[str, str]) -> None:
        """Ask for the WebSocket.

        Args:
            headers: sent besides those that the handshake needs.

        Raises:
            InvalidHandshake: the answer was another one.
        """
        request = self._protocol.connect()
        request.headers["User-Agent"] = f"rmb-peer/{__version__}"
        request.headers.update(headers)
        self._protocol.send_request(request)
        self._write()
        try:
            await self._answered
            if self._protocol.handshake_exc is not None:
                raise self._protocol.handshake_exc
        except BaseException:
            self.transport.abort()
            raise

    async def recv(self) -> bytes | str:
        """The next message.

        Raises:
            ConnectionClosed: there is none, and there will be none.
            ConcurrencyError: another task is waiting for it.
        """
        while not self._unread:
            if self._lost.done():
                raise self._protocol.close_exc
            if self._reader is not None:
                raise ConcurrencyError("another task is reading")
            self._reader = self._loop.create_future()
            try:
                await self._reader
            finally:
                self._reader = None
        message = self._unread.popleft()
        self._unread_bytes -= len(message) + MESSAGE_OVERHEAD_BYTES
        if self._held_up and self._unread_bytes <= UNREAD_BYTES_MAX // 2:
            self._read_on()
        return message

    async def send(self, message: bytes, *, more: bool = False) -> None:
        """Send one binary message; waits while the relay's side takes no more.

        Args:
            message: what to send.
            more: another message follows at once, or `flush`: they leave in one write.

        Raises:
            ConnectionClosed: the connection is gone, or going.
        """
        await self._send(self._protocol.send_binary, message, more=more)

    def flush(self) -> None:
        """No more messages follow at once."""
        self._write()

    async def ping(self, payload: bytes) -> None:
        """Send a ping.

        Raises:
            ConnectionClosed: the connection is gone, or going.
        """
        await self._send(self._protocol.send_ping, payload)

    async def pong(self, payload: bytes) -> None:
        """Answer a ping.

        Raises:
            ConnectionClosed: the connection is gone, or going.
        """
        await self._send(self._protocol.send_pong, payload)

    async def close(self, code: int = CloseCode.NORMAL_CLOSURE, reason: str = "") -> None:
        """Close, and wait for the end. Unread messages are dropped: they could hold up the relay's Close."""
        self._closing = True
        self._unread.clear()
        self._unread_bytes = 0
        self._read_on()
        if self._protocol.state is State.OPEN:
            self._protocol.send_close(code, reason)
            self._write()
        await asyncio.shield(self._lost)

    async def close_broken(self, error: LinkBroken) -> None:
        """Tell the relay which rule of the link it broke (protocol/link, rule 7)."""
        reason = str(error).encode()[:CLOSE_REASON_BYTES_MAX].decode(errors="ignore")
        await self.close(CloseCode.PROTOCOL_ERROR, reason)

    # --- called by asyncio --------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self.transport = cast(asyncio.Transport, transport)  # uvloop's are no subclasses

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake everything that waits."""
        self._protocol.receive_eof()
        if self._cut is not None:
            self._cut.cancel()
        self._lost.set_result(None)
        self._writable.set()
        self._wake(self._answered)
        self._wake(self._reader)

    def pause_writing(self) -> None:
        """Make senders wait."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Let senders go on."""
        self._writable.set()

    def data_received(self, data: bytes) -> None:
        """Hand out what came."""
        self._protocol.receive_data(data)
        self._received()

    def eof_received(self) -> None:
        """No more bytes come: asyncio closes the connection."""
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
                self._wake(self._answered)
        if self._unread:
            self._wake(self._reader)
            if self._unread_bytes > UNREAD_BYTES_MAX and not self.transport.is_closing():
                self._held_up = True
                self.transport.pause_reading()

    def _frame(self, frame: Frame) -> None:
        match frame.opcode:
            case Opcode.PING:
                self.on_ping(self._messages, bytes(frame.data))
            case Opcode.PONG:
                self.on_pong(bytes(frame.data))
            case Opcode.CLOSE:
                pass
            case _:
                self._data(frame)

    def _data(self, frame: Frame) -> None:
        if frame.opcode is not Opcode.CONT:
            self._is_text = frame.opcode is Opcode.TEXT
            if frame.fin:
                self._message(bytes(frame.data))
                return
        self._fragments += frame.data
        if frame.fin:
            message, self._fragments = bytes(self._fragments), bytearray()
            self._message(message)

    def _message(self, data: bytes) -> None:
        if self._closing:
            return
        message: bytes | str = data
        if self._is_text:
            try:
                message = data.decode()
            except UnicodeDecodeError as error:  # RFC 6455, 8.1
                self._protocol.fail(CloseCode.INVALID_DATA, f"{error.reason} at position {error.start}")
                self._write()
                self._closing = True
                return
        self._messages += 1
        self._unread.append(message)
        self._unread_bytes += len(message) + MESSAGE_OVERHEAD_BYTES

    async def _send(self, add: Callable[[bytes], None], payload: bytes, *, more: bool = False) -> None:
        if self._protocol.state is State.OPEN:
            add(payload)
            self._write(more=more)
            if self._writable.is_set():
                return
            self._write()
            await self._writable.wait()
            if not self._lost.done():
                return
        await asyncio.shield(self._lost)
        raise self._protocol.close_exc

    def _write(self, *, more: bool = False, answers: bool = True) -> None:
        """Write what the library has to say.

        Args:
            more: more follows at once.
            answers: whether its pongs are sent.
        """
        for data in self._protocol.data_to_send():
            if answers or data[:1] != _PONG:
                self._gathered.append(data)
                self._gathered_bytes += len(data)
        if more and self._gathered_bytes < GATHERED_BYTES_MAX:
            return
        frames, self._gathered, self._gathered_bytes = self._gathered, [], 0
        if frames and not self.transport.is_closing():
            self.transport.write(frames[0] if len(frames) == 1 else b"".join(frames))
            if not frames[-1]:  # nothing more is said
                self.transport.close()
        if self._protocol.close_expected() and self._cut is None:
            self._cut = self._loop.call_later(CLOSE_S_MAX, self.transport.abort)

    def _read_on(self) -> None:
        self._held_up = False
        if not self.transport.is_closing():
            self.transport.resume_reading()

    def _wake(self, waiting: asyncio.Future[None] | None) -> None:
        if waiting is not None and not waiting.done():
            waiting.set_result(None)
