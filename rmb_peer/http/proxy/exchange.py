"""One request of a client and its response, carried in messages or on a connection."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import cast

from aiohttp import web
from aiohttp.http import HttpProcessingError, StreamWriter

from rmb_peer.connections.connection import Connection, Reset
from rmb_peer.connections.log_line import LogLine
from rmb_peer.http.header_bytes import as_received
from rmb_peer.http.messages import (
    CONTINUE,
    HEAD_BYTES_MAX,
    HEADERS_MAX,
    SCHEMA,
    UPGRADE,
    WHOLE_PROTOCOL,
    BadHttpMessage,
    HttpRequest,
    HttpResponse,
    decode_response,
    encode_request,
    has_transfer_coding,
    is_interim,
    read_headers,
)
from rmb_peer.http.proxy.access import is_browser, with_own_referrer, without_token
from rmb_peer.http.proxy.connected import ServiceConnections, Transfer, Unavailable, Unsupported
from rmb_peer.http.proxy.connections import (
    StreamedResponse,
    WholeResponse,
    client_id,
    send_interim,
    truncate,
    while_reading,
)
from rmb_peer.http.proxy.errors import ProxyError, failed_call, redis_failed
from rmb_peer.http.proxy.limits import Limits, MemoryShare
from rmb_peer.http.proxy.routes import Route
from rmb_peer.http.raw_io import NO_TUNNEL, can_tunnel, read_head, tunnel
from rmb_peer.http.references import with_references
from rmb_peer.monitoring.request_counts import RequestCounts
from rmb_peer.protocol.link.fragments import UNORDERED_BYTES_MIN
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.sdk.calls import Answer, Call
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import CallError, StoreUnavailable
from rmb_peer.sdk.payloads import Payload

SMALL_BODY_BYTES = 256 * 1024
"""A request body up to this size is sent as one message, which saves a round trip, unless it is slow."""

CROWDED_BODY_BYTES = 64 * 1024
"""The same limit if the uploads to one site exceed `SMALL_BODY_BYTES` together, because they share its link."""

COLLECT_S = 1.0
"""Seconds that a request body with a length may take before it travels on a connection."""

_ADDED_BYTES = 128
"""Room in a request's head for the fields about connections."""

_LOG = get_logger("proxy")

_Next = Callable[[], Awaitable[bytes | None]]
"""Returns the next bytes of a response's body, or `None` at its end."""


@dataclass(slots=True)
class Exchange:
    """One request and its response."""

    request: web.BaseRequest
    route: Route
    limits: Limits
    memory: MemoryShare
    response_memory: MemoryShare
    """Separate from `memory`, so that a request body cannot take the room for its response."""
    counts: RequestCounts
    services: ServiceConnections
    free_slot: Callable[[], None]
    """Stops counting the exchange as a running request."""
    keeps_origin: bool = field(default=False, kw_only=True)
    """The client's `Origin` is not the proxy's own, so the service must judge it."""
    adds_via: bool = field(default=False, kw_only=True)
    _body: bytearray = field(default_factory=bytearray)
    _is_continued: bool = False

    async def run(self, client: Client, token: str | None) -> web.StreamResponse:
        """Call the service and send its response. Cancelling this cancels the call.

        Raises:
            ProxyError: the request failed before its response was started.
        """
        if self._hops_left() == 0:
            return WholeResponse(headers={"Server": "rmb-peer"})
        message = self._message(token)
        connection, length = await self._choose_transport(client, message)
        with self.services.upload(self.route, length or len(self._body)):
            if connection is None:
                return await self._in_messages(client, message)
            message = replace(message, length=length if self.request.body_exists else 0)
            return await self._on_connection(connection, message)

    async def _choose_transport(self, client: Client, message: HttpRequest) -> tuple[Connection | None, int | None]:
        """Return a connection, or `None` for a message with the collected body, and the body's length if known."""
        length = self.request.content_length
        size = length or 0
        limit = self.limits.body_bytes
        self._check_size(size)
        is_repeatable = message.target.partition("?")[0] == "/"  # `serve` may have to follow a redirect with the body
        is_better = size > SMALL_BODY_BYTES and self.services.is_supported(self.route) and not is_repeatable
        connection = await self._open(client, message, size) if message.upgrade or size > limit or is_better else None
        if connection is None and self.request.body_exists:
            # Collecting gives a chunked body a Content-Length, which many services need.
            connection = await self._collect_or_open(client, prefers_whole=is_repeatable or length is None)
        if connection is not None:
            return connection, length
        collected = len(self._body)
        if collected > limit:
            return await self._open(client, message, collected), length
        if self._may_expire_as_message():
            return await self.services.open_optional(client, self.route, WHOLE_PROTOCOL), collected
        return None, collected

    def _may_expire_as_message(self) -> bool:
        """Return whether a thin link may need too long for the body, beside the other uploads to its site."""
        size = len(self._body)
        return size > CROWDED_BODY_BYTES and self.services.uploading[self.route.site] + size > SMALL_BODY_BYTES

    async def _open(self, client: Client, message: HttpRequest, size: int) -> Connection | None:
        """Return a connection, or `None` if the service has none and the request fits into a message."""
        try:
            return await self.services.open(client, self.route)
        except Unsupported as error:
            if isinstance(error, Unavailable) and (message.upgrade or size > self.limits.body_bytes):
                raise ProxyError(503, f"The request was not sent, because {error}.") from None
            if message.upgrade:
                raise ProxyError(501, f"WebSocket is not available, because {error}.") from None
            if size > (limit := self.limits.body_bytes):
                raise ProxyError(413, f"The body is larger than {limit} bytes, and {error}.") from None
            return None

    async def _collect_or_open(self, client: Client, *, prefers_whole: bool) -> Connection | None:
        """Collect the body, or return a connection if it is slow. Without one, all of it must arrive in time."""
        timeout_s = self.limits.client_timeout_s
        first_s = timeout_s if prefers_whole else min(COLLECT_S, timeout_s)
        if await self._collect_body(first_s):
            return None
        is_paused = first_s == timeout_s and not self._body
        connection = None if is_paused else await self.services.open_optional(client, self.route)
        if connection is None and not await self._collect_body(timeout_s - first_s):
            raise ProxyError(408, _TOO_SLOW)
        return connection

    async def _in_messages(self, client: Client, message: HttpRequest) -> web.StreamResponse:
        route = self.route
        connections = self.services.connections
        may_offer = connections.is_linked and self.services.count + self.counts.running <= self.limits.connections
        async with AsyncExitStack() as stack:
            opening = stack.enter_context(connections.offer() if may_offer else nullcontext())
            head = encode_request(replace(message, offer=None if opening is None else opening.end.id.hex()))
            payload = Payload(head + self._body, SCHEMA)
            is_large = len(self._body) > UNORDERED_BYTES_MIN
            call = Call(route.site, route.command, payload, tag=connections.tags, unordered=is_large)
            self._body.clear()
            parts = await stack.enter_async_context(client.stream_call(call, timeout_s=self.limits.timeout_s))
            first = await _next_part(parts, self.limits.timeout_s)
            with _expecting_http():
                if first is None or first.schema != SCHEMA:
                    raise BadHttpMessage(f"its schema is not {SCHEMA}")
                response = decode_response(first.payload, exact=True, interim=opening is not None)
                if is_interim(response.status) and response.accepted is None:
                    raise BadHttpMessage("`status` must be a final HTTP status")
            if opening is None or response.accepted is None:
                return await self._respond(response, partial(_next_payload, parts) if first.more else None)
            connection = connections.establish(opening, first.twin, response.accepted, route.command)
            transfer = await stack.enter_async_context(self._transfer(connection))
            transfer.end_request()
            transfer.unread = response.body
            response = replace(response, body=b"")
            del first  # neither this nor `parts` may keep the first bytes for the whole download
            await parts.aclose()
            if is_interim(response.status):
                response = await self._final_head(transfer)
            return await self._respond_from(transfer, response)

    async def _on_connection(self, connection: Connection, message: HttpRequest) -> web.StreamResponse:
        async with self._transfer(connection) as transfer:
            if message.upgrade:
                await transfer.write(encode_request(message))
            else:
                transfer.start_request(self._upload(encode_request(message)))
            response = await self._final_head(transfer, upgrade=message.upgrade)
            if response.status == 101:
                return await self._switch(transfer, response)
            if message.upgrade:
                transfer.end_request()
            return await self._respond_from(transfer, response)

    async def _final_head(self, transfer: Transfer, *, upgrade: bool = False) -> HttpResponse:
        """Pass on the interim responses, and return the one that follows them."""
        while True:
            with _expecting_http():
                head = decode_response(await read_head(transfer.read), upgrade=upgrade, exact=True, interim=True)
            transfer.unread = head.body
            if not is_interim(head.status):
                return head if head.status == 101 else replace(head, body=b"")
            if head.status != CONTINUE:
                headers = self._headers_of(head)
                kept = tuple(header for header in headers if header[0].lower() != "content-length")
                await send_interim(self.request, replace(head, headers=kept), self.limits.client_timeout_s)

    @asynccontextmanager
    async def _transfer(self, connection: Connection) -> AsyncIterator[Transfer]:
        self.free_slot()
        line = LogLine(_LOG, self.route.site, self.route.command, client=self.request.remote)
        with self.services.counted():
            async with aclosing(Transfer(self.services, connection, self.limits.timeout_s, line)) as transfer:
                try:
                    yield transfer
                except ProxyError as error:
                    transfer.failure = Reset(error.status, error.text)
                    raise

    async def _switch(self, transfer: Transfer, message: HttpResponse) -> web.StreamResponse:
        headers = self._headers_of(message)
        response = StreamedResponse(status=101, reason=message.reason, headers=[*as_received(headers), *UPGRADE])
        response.headers.setdefault("Server", "rmb-peer")
        response.force_close()
        self.counts.responses[101] += 1
        try:
            await response.prepare(self.request)
            await response.write_eof()
            await tunnel(self.request.protocol, transfer.connection, message.body, line=transfer.line)
            transfer.end_response()
        except (Reset, ConnectionError) as error:
            truncate(self.request)
            transfer.failure = error.with_traceback(None) if isinstance(error, Reset) else None
        return response

    async def _respond_from(self, transfer: Transfer, message: HttpResponse) -> web.StreamResponse:
        size = 0

        async def read() -> bytes | None:
            nonlocal size
            size += len(data := await transfer.read())
            if headers.get("content-length") == str(size):  # the client may leave before the half-close arrives
                transfer.end_response()
            return data or None

        headers = {name.lower(): value.lower() for name, value in reversed(message.headers)}
        is_stream = not self.limits.limits_pauses and "content-length" not in headers
        if is_stream or headers.get("content-type", "").startswith("text/event-stream"):
            transfer.timeout_s = None
        if self._has_no_body(message) or headers.get("content-length") == "0":
            transfer.end_response()
        return await self._respond(message, read, transfer)

    def _headers_of(self, message: HttpResponse) -> list[tuple[str, str]]:
        received = self.request.headers
        return with_own_referrer(received, self.route.response_headers(message.headers, is_browser(received)))

    def _has_no_body(self, message: HttpResponse) -> bool:
        return self.request.method == "HEAD" or message.status in (204, 304)

    async def _respond(
        self, message: HttpResponse, more: _Next | None, transfer: Transfer | None = None
    ) -> web.StreamResponse:
        route = self.route
        self.services.note(route, message.connections, message.collects)
        response, body, length = self._response_of(message, more is not None)
        self._hold(len(body))
        self.counts.responses[response.status] += 1
        try:
            await self._send(response, body, length, more)
        except ProxyError as error:
            truncate(self.request)
            if transfer is not None:
                transfer.failure = Reset(error.status, error.text)
            self.counts.errors[error.status] += 1
            event(
                _LOG, logging.WARNING, "response truncated", client=self.request.remote, site=route.site,
                command=route.command, reason=error.text,
            )  # fmt: skip
        except ConnectionError:
            truncate(self.request)
        except BaseException:
            truncate(self.request)
            raise
        return response

    def _message(self, token: str | None) -> HttpRequest:
        """Return the request for the service, without its body."""
        request = self.request
        route = self.route
        offered = ",".join(request.headers.getall("Upgrade", ())).lower().replace(",", " ").split()
        if upgrade := "websocket" in offered:  # other offers may be ignored (RFC 9110, 7.8)
            is_upgrade = "upgrade" in request.headers.get("Connection", "").lower()
            if not is_upgrade or request.method != "GET" or request.body_exists or request.version < (1, 1):
                raise ProxyError(400, "Open a WebSocket with HTTP/1.1, GET, `Connection: Upgrade` and no body.")
            if not can_tunnel():
                raise ProxyError(501, f"At the proxy, {NO_TUNNEL}.")
        if has_transfer_coding(request.headers.getall("Transfer-Encoding", ())):
            raise ProxyError(501, "A Transfer-Encoding other than chunked is not supported. Use Content-Encoding.")
        headers = without_token(read_headers(request.raw_headers, exact=True), token)
        headers = self.route.request_headers(headers, is_browser(request.headers))
        try:
            headers = with_references(request.method, headers, self.route.target_of)
        except BadHttpMessage as error:
            raise ProxyError(400, f"The request is invalid: {error}.") from None
        origin = request.headers.get("Origin")
        if origin is not None and self.keeps_origin:
            headers = (*headers, ("Origin", origin))
            origin = None
        if self.adds_via:
            headers = (*headers, ("Via", f"{request.version.major}.{request.version.minor} rmb-peer"))
        if hops := self._hops_left():
            headers = tuple((key, str(hops - 1) if key.lower() == "max-forwards" else value) for key, value in headers)
        message = HttpRequest(
            request.method, route.target, headers, client=client_id(request), late=True,
            prefix=route.prefix, origin=f"http://{route.host}" if origin == "null" else origin, bare=route.bare,
            upgrade=upgrade, host=request.headers.get("Host", route.host),
        )  # fmt: skip
        if len(headers) > HEADERS_MAX or len(encode_request(message)) > HEAD_BYTES_MAX - _ADDED_BYTES:
            raise ProxyError(
                431, f"Send at most {HEADERS_MAX} headers with {HEAD_BYTES_MAX - _ADDED_BYTES} bytes in total."
            )
        return message

    def _hops_left(self) -> int | None:
        """Return `Max-Forwards` where it applies (RFC 9110, 7.6.2). `serve` rejects TRACE."""
        value = self.request.headers.get("Max-Forwards", "") if self.request.method == "OPTIONS" else ""
        return int(value) if _is_number(value) else None

    async def _collect_body(self, timeout_s: float) -> bool:
        """Read the body until it ends, or is too large for a message. Return false if the time is up before."""
        with suppress(TimeoutError):
            async with self._reading_body(timeout_s):
                while len(self._body) <= self.limits.body_bytes and (chunk := await self.request.content.readany()):
                    self._body += chunk
                    self._check_size(len(self._body))
                    if not self.memory.add(len(chunk)):
                        raise ProxyError(429, "Too many large bodies are in transit. Try again later.")
            return True
        return False

    async def _upload(self, head: bytes) -> AsyncIterator[bytes]:
        size = len(self._body)
        yield head
        while self._body:
            chunk = bytes(self._body[:SMALL_BODY_BYTES])
            del self._body[:SMALL_BODY_BYTES]
            self.memory.add(-len(chunk))
            yield chunk
        while True:
            try:
                async with self._reading_body(self.limits.client_timeout_s):
                    chunk = await self.request.content.readany()
            except TimeoutError:
                raise ProxyError(408, _TOO_SLOW) from None
            if not chunk:
                return
            size += len(chunk)
            self._check_size(size)
            yield chunk

    @asynccontextmanager
    async def _reading_body(self, timeout_s: float) -> AsyncIterator[None]:
        request = self.request
        try:
            async with asyncio.timeout(timeout_s):
                if not self._is_continued:
                    self._is_continued = True
                    if request.version >= (1, 1) and request.headers.get("Expect", "").lower() == "100-continue":
                        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
                yield
        except (web.RequestPayloadError, HttpProcessingError, ConnectionError):
            raise ProxyError(400, "The body is incomplete, or its chunks are malformed.") from None

    def _check_size(self, size: int) -> None:
        if size > (limit := max(self.limits.body_bytes, self.limits.upload_bytes)):
            raise ProxyError(413, f"The body is larger than {limit} bytes (--body-max). Send less.")

    def _response_of(self, message: HttpResponse, more: bool) -> tuple[web.StreamResponse, bytes, int | None]:
        """Return the response for a first part, that part's body, and the length of the whole body if it is known."""
        with _expecting_http():
            headers = self._headers_of(message)
            length = _declared_length(headers)
        kind = StreamedResponse if more else WholeResponse
        response = kind(status=message.status, reason=message.reason, headers=as_received(headers))
        response.headers.setdefault("Server", "rmb-peer")
        if message.status == 426 and message.upgrade:
            response.headers.extend({"Upgrade": message.upgrade, "Connection": "Upgrade, close"})
            response.force_close()  # aiohttp adds nothing to a given `Connection`
        if self._has_no_body(message):
            return response, b"", 0
        if not more:
            if length not in (None, len(message.body)):
                raise ProxyError(502, _WRONG_LENGTH)
            length = len(message.body)
        if length is not None:
            response.headers["Content-Length"] = str(length)
        elif self.request.version < (1, 1):  # only the close ends the body, even after `Connection: keep-alive`
            response.force_close()
        return response, message.body, length

    async def _send(self, response: web.StreamResponse, body: bytes, length: int | None, more: _Next | None) -> None:
        """Send the response. The next part is popped only when the client has accepted the previous one."""
        if isinstance(response, web.Response):
            response.body = body or None
        await response.prepare(self.request)
        if more is not None and length != 0:
            sent = held = 0
            writer = cast(StreamWriter, self.request.writer)
            part: bytes | None
            while True:
                sent += len(body)
                if length is not None and sent > length:
                    raise ProxyError(502, _WRONG_LENGTH)
                async with while_reading(self.request, self.limits.client_timeout_s):
                    await writer.write(body, drain=False)
                    body = part = b""  # the transport has a copy, for as long as the client does not read
                    await writer.drain()
                if (part := await more()) is None:
                    break
                body = part
                self._hold(len(body) - held)
                held = len(body)
            if length not in (None, sent):
                raise ProxyError(502, _WRONG_LENGTH)
        async with while_reading(self.request, self.limits.client_timeout_s):
            await response.write_eof()

    def _hold(self, count: int) -> None:
        if not self.response_memory.add(count):
            raise ProxyError(502, "The response was dropped, because too many large bodies are in transit.")


_TOO_SLOW = "The body did not arrive in time. Send it faster, or raise --client-timeout."
_WRONG_LENGTH = "The service's body does not match its Content-Length. Tell the service's operator."


async def _next_part(parts: AsyncIterator[Answer], timeout_s: float = 0) -> Answer | None:
    try:
        return await anext(parts, None)
    except CallError as error:
        raise failed_call(error, timeout_s) from None
    except StoreUnavailable as error:
        raise redis_failed(error) from None


async def _next_payload(parts: AsyncIterator[Answer]) -> bytes | None:
    return None if (part := await _next_part(parts)) is None else part.payload


@contextmanager
def _expecting_http() -> Iterator[None]:
    try:
        yield
    except BadHttpMessage as error:
        text = f"The response is not HTTP: {error}. Offer the service with `rmb-peer serve --http`."
        raise ProxyError(502, text) from None


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) < 20


def _declared_length(headers: list[tuple[str, str]]) -> int | None:
    values = [value for name, value in headers if name.lower() == "content-length"]
    if not values:
        return None
    if len(values) > 1 or not _is_number(values[0]):
        raise BadHttpMessage("its Content-Length is invalid")
    return int(values[0])
