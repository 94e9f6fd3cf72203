"""Reads and writes on the connection of an exchange, and takes over a WebSocket's socket from aiohttp."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from aiohttp import web
from aiohttp.client_proto import ResponseHandler

from rmb_peer.connections.connection import Connection
from rmb_peer.connections.log_line import CountedPipe, LogLine
from rmb_peer.connections.pipes import join, reset_on_close
from rmb_peer.http.internals import takes
from rmb_peer.http.messages import HEAD_BYTES_MAX, BadHttpMessage
from rmb_peer.http.sized_reads import set_protocol

NO_TUNNEL = "the installed version of aiohttp cannot carry a WebSocket: upgrade rmb-peer"


def can_tunnel() -> bool:
    """Return whether `tunnel` works with this version of aiohttp."""
    return takes(ResponseHandler, "set_parser", 2) and takes(web.RequestHandler, "set_parser", 1)


async def read_head(read: Callable[[], Awaitable[bytes]]) -> bytes:
    """Return the head line, and the bytes that have arrived with it.

    Raises:
        BadHttpMessage: the line is too long, or incomplete.
    """
    received = bytearray()
    while len(received) <= HEAD_BYTES_MAX and (data := await read()):
        received += data
        if b"\n" in data:
            return bytes(received)
    raise BadHttpMessage(f"the first line must end within {HEAD_BYTES_MAX} bytes")


async def write_all(connection: Connection, data: bytes, timeout_s: float) -> None:
    """Send bytes for as long as the other end reads. Its window may stay closed while it reads earlier ones.

    Raises:
        TimeoutError: it has neither received nor read a part for `timeout_s`, or up to twice that.
        Reset: the connection has failed.
    """
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def check(before: int) -> None:
        nonlocal timer
        if connection.progress > before:
            timer = loop.call_later(timeout_s, check, connection.progress)
        else:
            limit.reschedule(loop.time())

    timer = loop.call_later(timeout_s, check, connection.progress)
    try:
        async with asyncio.timeout(None) as limit:
            for part in connection.parts_of(data):
                await connection.write(part)
    finally:
        timer.cancel()


async def tunnel(
    handler: web.RequestHandler | ResponseHandler,
    connection: Connection,
    early: bytes,
    write_head: Callable[[], Awaitable[None]] | None = None,
    *,
    line: LogLine | None = None,
) -> None:
    """Copy both directions between the socket of `handler` and a connection, and close both.

    `early` are the bytes that have been read from the connection already. `write_head` runs first, while the
    socket's bytes are held back. `line` counts the bytes after `early`.

    Raises:
        Reset: either side has failed.
    """
    pipe = _UpgradedPipe(handler)
    cleanly = False
    try:
        if write_head is not None:
            await write_head()
        pipe.send(early)
        await join(pipe if line is None else CountedPipe(pipe, line), connection, "the WebSocket's other end")
        cleanly = True
    finally:
        pipe.close(cleanly=cleanly)


class _UpgradedPipe(asyncio.Protocol):
    """A `Pipe` that replaces aiohttp as the protocol of a transport. Unless closed cleanly, its socket is reset."""

    def __init__(self, handler: web.RequestHandler | ResponseHandler) -> None:
        self._handler = handler
        self._unread: deque[bytes] = deque()
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()
        self._writable.set()
        self._failure: OSError | None = None
        self._is_awaited = False
        parser: Any = self  # it gets the bytes that followed the head
        if isinstance(handler, ResponseHandler):
            handler.set_parser(parser, None)
        else:
            handler.set_parser(parser)
        transport = handler.transport
        self._transport = None if transport is None or transport.is_closing() else transport
        self._at_end = self._is_lost = self._transport is None
        if self._transport is not None:
            set_protocol(self._transport, self)
            self._reset_on_close(True)

    def feed_data(self, data: bytes) -> tuple[bool, bytes]:
        self._unread.append(data)
        return False, b""

    def feed_eof(self) -> None:
        pass

    def data_received(self, data: bytes) -> None:
        if self._transport is not None and (self._unread or not self._is_awaited):
            self._transport.pause_reading()
        self._unread.append(data)
        self._readable.set()

    def eof_received(self) -> bool:
        self._at_end = True
        self._readable.set()
        if self._transport is not None and self._transport.can_write_eof():
            return True
        self._reset_on_close(False)  # TLS has no half-close, so the transport now closes
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self._at_end = self._is_lost = True
        if exc is not None:
            self._failure = ConnectionResetError("it was reset")
        self._readable.set()
        self._writable.set()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    async def read(self, bytes_max: int) -> bytes:
        while not self._unread:
            if self._failure is not None:
                raise self._failure
            if self._at_end:
                return b""
            if (transport := self._open_transport()) is not None:
                transport.resume_reading()
            self._readable.clear()
            self._is_awaited = True
            await self._readable.wait()
            self._is_awaited = False
        data = self._unread.popleft()
        if len(data) > bytes_max:
            self._unread.appendleft(data[bytes_max:])
        return data[:bytes_max]

    def send(self, data: bytes) -> bool:
        if (transport := self._open_transport()) is not None:
            transport.write(data)
        return transport is not None

    async def write(self, data: bytes) -> None:
        if not self.send(data):
            raise BrokenPipeError("it was closed")
        await self._writable.wait()

    def write_end(self) -> None:
        if (transport := self._open_transport()) is not None:
            if transport.can_write_eof():
                transport.write_eof()
            else:  # TLS
                self._reset_on_close(False)
                transport.close()

    def close(self, *, cleanly: bool) -> None:
        if self._transport is None:
            return
        if self._is_lost:
            asyncio.get_running_loop().call_soon(self._handler.connection_lost, None)
            return
        set_protocol(self._transport, self._handler)
        if not self._writable.is_set():
            self._handler.pause_writing()
        if cleanly:
            self._reset_on_close(False)
            self._transport.close()
        else:
            self._transport.abort()

    def _reset_on_close(self, is_on: bool) -> None:
        if self._transport is not None and (tcp := self._transport.get_extra_info("socket")) is not None:
            with suppress(OSError, ValueError):  # it may be closed already
                reset_on_close(tcp, is_on=is_on)

    def _open_transport(self) -> asyncio.Transport | None:
        return None if self._transport is None or self._transport.is_closing() else self._transport
