"""Forwards each HTTP request as one streamed call, and writes the response's parts to the client as it reads them."""

import asyncio
import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from aiohttp import web
from aiohttp.http import HttpProcessingError

from rmb_peer.http.messages import (
    HEAD_BYTES_MAX,
    HEADERS_MAX,
    SCHEMA,
    BadHttpMessage,
    HttpRequest,
    decode_response,
    encode_request,
    read_headers,
)
from rmb_peer.http.proxy.access import check_client, check_origin, is_browser, is_navigation, without_token
from rmb_peer.http.proxy.connections import Connections, client_id, error_response, truncate
from rmb_peer.http.proxy.errors import ProxyError, failed_call
from rmb_peer.http.proxy.limits import Limits, MemoryBudget, MemoryShare
from rmb_peer.http.proxy.routes import Route
from rmb_peer.http.references import with_references
from rmb_peer.monitoring.status_page.access import TokenFile
from rmb_peer.protocol.envelope import FAIL_FAST
from rmb_peer.runtime.address import address_text
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.sdk.calls import Answer
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import CallError, StoreUnavailable
from rmb_peer.sdk.payloads import Payload

STOP_S = 2.0
"""Seconds that running requests get to finish when the proxy stops."""

_LOG = get_logger("proxy")


class Proxy:
    """The server of `rmb-peer proxy`.

    Attributes:
        port: the port that it listens on, once `listening` is set.
        listening: set when it accepts connections.
    """

    def __init__(
        self, redis_url: str, host: str, port: int, token: str | None, limits: Limits, *, token_file: Path | None = None
    ) -> None:
        """Configure the proxy. Without a `token`, `host` must be a loopback address.

        A new token in `token_file` replaces it.
        """
        self._token_file = TokenFile(token_file, token)
        self._client = Client(redis_url)
        self._host, self.port = host, port
        self._limits = limits
        self._memory = MemoryBudget()
        self._running = 0
        self._connections = Connections(self._handle, 2 * limits.requests, limits.client_timeout_s)
        self._stopped = asyncio.Event()
        self.listening = asyncio.Event()

    def stop(self) -> None:
        """Request a graceful shutdown."""
        self._stopped.set()

    async def run(self) -> None:
        """Serve until `stop` is called.

        Raises:
            OSError: the address cannot be bound.
        """
        runner = web.ServerRunner(self._connections, shutdown_timeout=STOP_S / 2)  # aiohttp waits twice
        await runner.setup()
        async with self._client:
            try:
                await web.TCPSite(runner, None if self._host == "::" else self._host, self.port).start()
                self.port = runner.addresses[0][1]
                address = address_text(self._host, self.port)
                event(
                    _LOG,
                    logging.INFO,
                    "listening",
                    address=address,
                    token_required=self._token_file.current() is not None,
                )
                self.listening.set()
                await self._stopped.wait()
            finally:
                await runner.cleanup()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        headers = request.headers
        try:
            token = self._token_file.current()
            check_client(headers, token)
            route = Route.parse(headers.get("Host", ""), request.raw_path)
            check_origin(request.method, headers, route)
        except ProxyError as error:
            return error_response(request, error)
        if is_navigation(request.method, headers) and (url := route.in_host_form()):
            return web.Response(status=307, headers={"Location": url, "Cache-Control": "no-store"})
        try:
            with self._slot(request), self._memory.share() as memory, self._memory.share() as response_memory:
                exchange = _Exchange(request, route, self._limits, memory, response_memory)
                return await exchange.run(self._client, token)
        except ProxyError as error:
            return error_response(request, error, site=route.site, command=route.command)

    @contextmanager
    def _slot(self, request: web.BaseRequest) -> Iterator[None]:
        if self._running >= self._limits.requests:
            raise ProxyError(429, f"{self._running} requests are running. Try again later, or raise --requests-max.")
        self._running += 1
        self._connections.set_busy(request.protocol)
        try:
            yield
        finally:
            self._running -= 1
            self._connections.set_idle(request.protocol)


@dataclass(slots=True)
class _Exchange:
    """One request and its response."""

    request: web.BaseRequest
    route: Route
    limits: Limits
    memory: MemoryShare
    response_memory: MemoryShare
    """Separate from `memory`, so that a request body cannot take the room for its response."""

    async def run(self, client: Client, token: str | None) -> web.StreamResponse:
        """Call the service and send its response. Cancelling this cancels the call.

        Raises:
            ProxyError: the request failed before its response was started.
        """
        route = self.route
        payload = Payload(await self._read_request(token), SCHEMA)
        async with client.stream(
            route.site, route.command, payload, timeout_s=self.limits.timeout_s, tag=FAIL_FAST
        ) as parts:
            first = await _next_part(parts)
            response, body, length = self._response_of(first)
            self._hold(len(body))
            try:
                await self._send(response, body, length, parts if first is not None and first.more else None)
            except ProxyError as error:
                truncate(self.request)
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

    async def _read_request(self, token: str | None) -> bytes:
        request = self.request
        if request.headers.get("Upgrade", "h2c").lower() != "h2c":  # clients that offer HTTP/2 also accept HTTP/1.1
            raise ProxyError(501, "WebSocket and other upgrades are not supported. Use server-sent events or polling.")
        headers = without_token(read_headers(request.raw_headers), token)
        headers = self.route.request_headers(headers, is_browser(request.headers))
        try:
            headers = with_references(request.method, headers, self.route.target_of)
        except BadHttpMessage as error:
            raise ProxyError(400, f"The request is invalid: {error}.") from None
        head = encode_request(HttpRequest(request.method, self.route.target, headers, client=client_id(request)))
        if len(headers) > HEADERS_MAX or len(head) > HEAD_BYTES_MAX:
            raise ProxyError(431, f"Send at most {HEADERS_MAX} headers with {HEAD_BYTES_MAX} bytes in total.")
        return head + await self._read_body() if request.body_exists else head

    async def _read_body(self) -> bytearray:
        request, body = self.request, bytearray()
        self._check_size(request.content_length or 0)
        try:
            async with asyncio.timeout(self.limits.client_timeout_s):
                if request.version >= (1, 1) and request.headers.get("Expect", "").lower() == "100-continue":
                    await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
                while chunk := await request.content.readany():
                    body += chunk
                    self._check_size(len(body))
                    if not self.memory.add(len(chunk)):
                        raise ProxyError(429, "Too many large bodies are in transit. Try again later.")
        except TimeoutError:
            raise ProxyError(
                408, "The body did not arrive in time. Send it faster, or raise --client-timeout."
            ) from None
        except (web.RequestPayloadError, HttpProcessingError, ConnectionError):
            raise ProxyError(400, "The body is incomplete, or its chunks are malformed.") from None
        return body

    def _check_size(self, size: int) -> None:
        if size > self.limits.body_bytes:
            raise ProxyError(413, f"The body is larger than {self.limits.body_bytes} bytes (--body-max). Send less.")

    def _response_of(self, first: Answer | None) -> tuple[web.StreamResponse, bytes, int | None]:
        """Return the response for a first part, that part's body, and the length of the whole body if it is known."""
        try:
            if first is None or first.schema != SCHEMA:
                raise BadHttpMessage(f"its schema is not {SCHEMA}")
            message = decode_response(first.payload)
            headers = self.route.response_headers(message.headers, is_browser(self.request.headers))
            length = _declared_length(headers)
        except BadHttpMessage as error:
            raise ProxyError(
                502, f"The response is not HTTP: {error}. Offer the service with `rmb-peer serve --http`."
            ) from None
        response = (web.StreamResponse if first.more else web.Response)(status=message.status, headers=headers)
        response.headers.setdefault("Server", "rmb-peer")
        if self.request.method == "HEAD" or message.status in (204, 304):
            return response, b"", 0
        if not first.more:
            if length not in (None, len(message.body)):
                raise ProxyError(502, _WRONG_LENGTH)
            length = len(message.body)
        if length is not None:
            response.headers["Content-Length"] = str(length)
        return response, message.body, length

    async def _send(
        self, response: web.StreamResponse, body: bytes, length: int | None, parts: AsyncIterator[Answer] | None
    ) -> None:
        """Send the response. The next part is popped only when the client has accepted the previous one."""
        if isinstance(response, web.Response):  # aiohttp then sends head and body in one packet
            response.body = body or None
        await response.prepare(self.request)
        if parts is not None and length != 0:
            sent = held = 0
            while True:
                sent += len(body)
                if length is not None and sent > length:
                    raise ProxyError(502, _WRONG_LENGTH)
                with self._slow_client():
                    async with asyncio.timeout(self.limits.client_timeout_s):
                        await response.write(body)
                if (part := await _next_part(parts)) is None:
                    break
                body = part.payload
                self._hold(len(body) - held)
                held = len(body)
            if length not in (None, sent):
                raise ProxyError(502, _WRONG_LENGTH)
        with self._slow_client():
            async with asyncio.timeout(self.limits.client_timeout_s):
                await response.write_eof()

    def _hold(self, count: int) -> None:
        if not self.response_memory.add(count):
            raise ProxyError(502, "The response was dropped, because too many large bodies are in transit.")

    @contextmanager
    def _slow_client(self) -> Iterator[None]:
        try:
            yield
        except TimeoutError:
            text = f"The client did not read for {self.limits.client_timeout_s:g} s (--client-timeout)."
            raise ProxyError(408, text) from None


_WRONG_LENGTH = "The service's body does not match its Content-Length. Tell the service's operator."


async def _next_part(parts: AsyncIterator[Answer]) -> Answer | None:
    try:
        return await anext(parts, None)
    except CallError as error:
        raise failed_call(error) from None
    except StoreUnavailable as error:
        raise ProxyError(502, f"{error}. Start this site's gateway, or correct --redis.") from None


def _declared_length(headers: list[tuple[str, str]]) -> int | None:
    values = [value for name, value in headers if name.lower() == "content-length"]
    if not values:
        return None
    if len(values) > 1 or not (values[0].isascii() and values[0].isdigit() and len(values[0]) < 20):
        raise BadHttpMessage("its Content-Length is invalid")
    return int(values[0])
