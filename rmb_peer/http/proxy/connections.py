"""The proxy's HTTP listener, with limits on the number of connections and on how long they may be idle."""

import asyncio
import logging
import math
import secrets
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import cached_property
from typing import Any, cast

from aiohttp import StreamReader, http_exceptions, web
from aiohttp.abc import AbstractStreamWriter

from rmb_peer.connections.core.limits import UNSENT_BYTES
from rmb_peer.connections.local_buffers import bound_buffers
from rmb_peer.http.header_bytes import keep_header_bytes
from rmb_peer.http.internals import overrides_fit
from rmb_peer.http.messages import HttpResponse
from rmb_peer.http.proxy.errors import ProxyError
from rmb_peer.http.proxy.half_close import HalfClosed
from rmb_peer.http.proxy.request_parser import replace_parser
from rmb_peer.http.sized_reads import ReadBudget, SizedReads
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.tcp import limit_unsent

HEADER_BYTES_MAX = 16 * 1024
"""Maximum length of the request line, and of one header."""

READ_BYTES = 256 * 1024
"""aiohttp's limit for an unread body. `SizedReads` pauses a client before that."""

_LOG = get_logger("proxy")


class Connections(web.Server):
    """The protocol factory of the listener.

    A connection is *idle* unless a request is being forwarded on it, so one that sends its headers slowly is idle too.
    At the limit, the connection that has been idle the longest makes way for a new one.
    """

    def __init__(
        self,
        handle: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]],
        count_max: int,
        idle_s: float,
        *,
        exempt: Callable[[], int] = int,
    ) -> None:
        """Serve with `handle`, which is cancelled if its client disconnects. `exempt` connections are not counted."""
        super().__init__(handle, handler_cancellation=True)
        keep_header_bytes()
        overrides_fit(StreamedResponse, "_prepare_headers")
        overrides_fit(_Connection, "finish_response", "handle_error", "log_exception")
        self._reads = ReadBudget()
        self._count_max = count_max
        self._exempt = exempt
        self._idle_s = idle_s
        self._open: dict[web.RequestHandler, asyncio.Transport] = {}
        self._idle: dict[web.RequestHandler, asyncio.TimerHandle] = {}

    def __call__(self) -> web.RequestHandler:
        return _Connection(self)

    def connection_made(self, handler: web.RequestHandler, transport: asyncio.Transport) -> None:
        super().connection_made(handler, transport)
        limit_unsent(transport, UNSENT_BYTES)
        bound_buffers(transport.get_extra_info("socket"))
        SizedReads(transport, self._reads, cast(_Connection, handler).last_body)
        self._open[handler] = transport
        self.set_idle(handler)
        if len(self._open) > self._count_max + self._exempt():
            event(_LOG, logging.WARNING, "closed an idle connection at the limit", connections=self._count_max)
            self._close(next(iter(self._idle)))

    def connection_lost(self, handler: web.RequestHandler, exc: BaseException | None = None) -> None:
        super().connection_lost(handler, exc)
        self.set_busy(handler)
        self._open.pop(handler, None)

    def stop_reuse(self) -> None:
        """Close the idle connections, and each other one after its response."""
        for handler, transport in self._open.items():
            cast(_Connection, handler).is_last = True
            if handler in self._idle:
                transport.close()

    def count_busy(self) -> int:
        """Return the number of connections on which a request is being forwarded."""
        return len(self._open) - len(self._idle)

    def set_busy(self, handler: web.RequestHandler) -> None:
        """Stop a connection's idle timer."""
        if (timer := self._idle.pop(handler, None)) is not None:
            timer.cancel()

    def set_idle(self, handler: web.RequestHandler) -> None:
        """Start the idle timer of a new or busy connection."""
        if handler in self._open:
            self._idle[handler] = asyncio.get_running_loop().call_later(self._idle_s, self._close, handler)

    def _close(self, handler: web.RequestHandler) -> None:
        self.set_busy(handler)
        self._open.pop(handler).abort()  # `close` would wait for a client that does not read


class _Connection(web.RequestHandler):
    def __init__(self, server: Connections) -> None:
        super().__init__(
            server, loop=asyncio.get_running_loop(), read_bufsize=READ_BYTES, auto_decompress=False,
            max_line_size=HEADER_BYTES_MAX, max_field_size=HEADER_BYTES_MAX,
            access_log=None,  # type: ignore[arg-type]
        )  # fmt: skip
        self._requests = replace_parser(self, READ_BYTES, HEADER_BYTES_MAX)
        self._responses = 0
        self.is_responding = self.is_last = self._is_half_closed = False

    def last_body(self) -> StreamReader | None:
        return None if self._requests is None else self._requests.last_body

    def eof_received(self) -> bool:  # type: ignore[override]
        """Stay open for complete requests. Within a response, nothing could tell whether the client has gone."""
        if self._requests is None:
            return False
        is_waiting = self._responses < self._request_count and self._requests.is_complete and not self.is_responding
        if is_waiting and not self._is_half_closed and self.transport is not None:
            self._is_half_closed = True
            self.transport = cast(asyncio.Transport, HalfClosed(self.transport))
        return self._is_half_closed

    async def finish_response(self, request: web.BaseRequest, resp: web.StreamResponse, start_time: Any) -> Any:
        self.is_responding = True
        if self.is_last or request.content.exception() is not None:
            resp.force_close()
        result = await super().finish_response(request, resp, start_time)
        self.is_responding = False
        self._responses += 1
        if self._is_half_closed and self._responses == self._request_count:
            self.close()
        return result

    @cached_property
    def client_id(self) -> str:
        return secrets.token_urlsafe(12)

    def log_exception(self, *args: Any, **options: Any) -> None:
        """Omit a bad chunk that aiohttp finds after the response, when it closes. The traceback would quote it."""
        if not isinstance(options.get("exc_info"), web.RequestPayloadError | http_exceptions.HttpProcessingError):
            super().log_exception(*args, **options)

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        """Reject a malformed request. aiohttp would log a traceback that quotes it, possibly with the token."""
        if status != 400:
            return super().handle_error(request, status, exc, message)
        response = error_response(request, ProxyError(400, _malformed(exc)))
        response.force_close()
        return response


def _malformed(error: BaseException | None) -> str:
    match error:
        case http_exceptions.LineTooLong():
            return f"The request line or a header is longer than {HEADER_BYTES_MAX} bytes."
        case http_exceptions.BadHttpMethod():
            return "The request uses TLS, or does not start with a method. Use http://."
        case http_exceptions.InvalidURLError():
            return "The URL is invalid. Percent-encode spaces and control characters."
        case http_exceptions.HttpProcessingError(message=message) if message.startswith("Duplicate"):
            return "The request repeats a header that is allowed only once, such as Host or Content-Length."
        case http_exceptions.HttpProcessingError(message=message) if message.startswith("Too many headers"):
            return "The request has too many headers."
        case http_exceptions.BadStatusLine():
            return "The request line must be a method, a URL without spaces, and HTTP/1.1."
        case _:
            return "The request is not valid HTTP/1.1."


class StreamedResponse(web.StreamResponse):
    """A response to which aiohttp adds no `Content-Type`."""

    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        if isinstance(request.protocol, _Connection):
            request.protocol.is_responding = True
            if request.protocol.is_last:
                self.force_close()
        return await super().prepare(request)

    async def _prepare_headers(self) -> None:
        has_type = "Content-Type" in self.headers
        await super()._prepare_headers()
        if not has_type:
            self.headers.popall("Content-Type", None)


class WholeResponse(StreamedResponse, web.Response):
    """A response without an added `Content-Type`, whose head and body are sent in one packet."""


@asynccontextmanager
async def while_reading(request: web.BaseRequest, timeout_s: float) -> AsyncIterator[None]:
    """Limit a write to the client, however large, only by the time in which the client accepts none of it.

    Raises:
        ProxyError: the client has stopped reading.
    """
    loop = asyncio.get_running_loop()
    timer: asyncio.Handle

    def check(before: float) -> None:
        nonlocal timer
        waiting = 0 if request.transport is None else request.transport.get_write_buffer_size()
        if waiting < before:
            timer = loop.call_later(timeout_s, check, waiting)
        else:
            limit.reschedule(loop.time())

    timer = loop.call_soon(check, math.inf)
    try:
        async with asyncio.timeout(None) as limit:
            yield
    except TimeoutError:
        raise ProxyError(408, f"The client did not read for {timeout_s:g} s (--client-timeout).") from None
    finally:
        timer.cancel()


async def send_interim(request: web.BaseRequest, head: HttpResponse, timeout_s: float) -> None:
    """Send an interim response, unless the client uses HTTP/1.0, or has gone."""
    lines = [f"HTTP/1.1 {head.status} {head.reason or ''}", *(f"{name}: {value}" for name, value in head.headers)]
    if request.version >= (1, 1):
        with suppress(ConnectionError):
            async with while_reading(request, timeout_s):
                await request.writer.write("\r\n".join([*lines, "", ""]).encode(errors="surrogateescape"))


def client_id(request: web.BaseRequest) -> str:
    """Return a random id of the connection on which a request has arrived."""
    return cast(_Connection, request.protocol).client_id


def error_response(request: web.BaseRequest, error: ProxyError, **fields: object) -> web.Response:
    """Log an error with the given fields, and return its response. URLs may hold secrets, so they are not logged."""
    event(
        _LOG, logging.WARNING, "request failed", client=request.remote, **fields, status=error.status, reason=error.text
    )
    return web.Response(status=error.status, headers=error.headers(), body=f"rmb-peer proxy: {error.text}\n".encode())


def truncate(request: web.BaseRequest) -> None:
    """End a started response so that the client sees that it is incomplete."""
    transport = request.transport
    if transport is None or transport.is_closing():
        return
    if request.version < (1, 1):  # without chunks, only a TCP reset differs from the end of the body
        with suppress(OSError):
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    transport.abort()
