"""Forwards each HTTP request as one streamed call, and writes the response's parts to the client as it reads them."""

import asyncio
import errno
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
from rmb_peer.http.proxy.connections import (
    Connections,
    StreamedResponse,
    WholeResponse,
    client_id,
    error_response,
    truncate,
    while_reading,
)
from rmb_peer.http.proxy.errors import ProxyError, failed_call
from rmb_peer.http.proxy.limits import Limits, MemoryBudget, MemoryShare
from rmb_peer.http.proxy.routes import Route
from rmb_peer.http.references import with_references
from rmb_peer.monitoring.prometheus import family
from rmb_peer.monitoring.request_counts import RequestCounts, by_code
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
        self,
        redis_url: str,
        host: str,
        port: int,
        token: str | None,
        limits: Limits,
        *,
        token_file: Path | None = None,
        to: tuple[int | str, str] | None = None,
        also_ipv6: bool = False,
    ) -> None:
        """Configure the proxy. Without a `token`, `host` must be a loopback address.

        A new token in `token_file` replaces it. `to` is the site and command of every request. With `also_ipv6`, the
        proxy also listens on `::1` if it can.
        """
        self._to = to
        self._also_ipv6 = also_ipv6
        self._token_file = TokenFile(token_file, token)
        self._client = Client(redis_url)
        self._host, self.port = host, port
        self._limits = limits
        self._memory = MemoryBudget()
        self._counts = RequestCounts()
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
                if self._also_ipv6:
                    await self._listen_on_ipv6(runner)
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

    def metrics(self) -> list[str]:
        """Return the lines of the proxy's Prometheus metrics."""
        counts, connections = self._counts, len(self._connections.connections)
        return [
            *family("proxy_responses_total", "counter", "Responses of services, by status.", by_code(counts.responses)),
            *family("proxy_errors_total", "counter", "The proxy's own errors, by status.", by_code(counts.errors)),
            *family("proxy_requests_running", "gauge", "Requests in progress.", [({}, counts.running)]),
            *family("proxy_requests_max", "gauge", "The value of --requests-max.", [({}, self._limits.requests)]),
            *family("proxy_connections", "gauge", "Open connections of clients.", [({}, connections)]),
        ]

    async def _listen_on_ipv6(self, runner: web.BaseRunner) -> None:
        try:
            await web.TCPSite(runner, "::1", self.port).start()
        except OSError as error:  # if the port is in use, clients of `localhost` may reach another program
            level = logging.WARNING if error.errno == errno.EADDRINUSE else logging.DEBUG
            event(_LOG, level, "not listening on ::1", port=self.port, reason=error.strerror)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        headers = request.headers
        try:
            token = self._token_file.current()
            check_client(headers, token)
            route = Route.parse(headers.get("Host", ""), request.raw_path, to=self._to)
            check_origin(request.method, headers, route)
        except ProxyError as error:
            self._counts.errors[error.status] += 1
            return error_response(request, error)
        if is_navigation(request.method, headers) and (url := route.in_host_form()):
            return web.Response(status=307, headers={"Location": url, "Cache-Control": "no-store"})
        try:
            with self._slot(request), self._memory.share() as memory, self._memory.share() as response_memory:
                exchange = _Exchange(request, route, self._limits, memory, response_memory, self._counts)
                return await exchange.run(self._client, token)
        except ProxyError as error:
            self._counts.errors[error.status] += 1
            return error_response(request, error, site=route.site, command=route.command)

    @contextmanager
    def _slot(self, request: web.BaseRequest) -> Iterator[None]:
        if (running := self._counts.running) >= self._limits.requests:
            raise ProxyError(429, f"{running} requests are running. Try again later, or raise --requests-max.")
        self._connections.set_busy(request.protocol)
        try:
            with self._counts.request():
                yield
        finally:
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
    counts: RequestCounts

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
            self.counts.responses[response.status] += 1
            try:
                await self._send(response, body, length, parts if first is not None and first.more else None)
            except ProxyError as error:
                truncate(self.request)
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

    async def _read_request(self, token: str | None) -> bytes:
        request, route = self.request, self.route
        if "websocket" in request.headers.get("Upgrade", "").lower():  # other offers may be ignored (RFC 9110, 7.8)
            raise ProxyError(501, "WebSocket is not supported. Use server-sent events or polling.")
        headers = without_token(read_headers(request.raw_headers), token)
        headers = self.route.request_headers(headers, is_browser(request.headers))
        try:
            headers = with_references(request.method, headers, self.route.target_of)
        except BadHttpMessage as error:
            raise ProxyError(400, f"The request is invalid: {error}.") from None
        origin = request.headers.get("Origin")
        message = HttpRequest(
            request.method, route.target, headers, client=client_id(request), host=request.headers["Host"],
            prefix=route.prefix, origin=f"http://{route.host}" if origin == "null" else origin, bare=route.bare,
        )  # fmt: skip
        head = encode_request(message)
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
        kind = StreamedResponse if first.more else WholeResponse
        response = kind(status=message.status, reason=message.reason, headers=headers)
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
        if isinstance(response, web.Response):
            response.body = body or None
        await response.prepare(self.request)
        if parts is not None and length != 0:
            sent = held = 0
            while True:
                sent += len(body)
                if length is not None and sent > length:
                    raise ProxyError(502, _WRONG_LENGTH)
                async with while_reading(self.request, self.limits.client_timeout_s):
                    await response.write(body)
                if (part := await _next_part(parts)) is None:
                    break
                body = part.payload
                self._hold(len(body) - held)
                held = len(body)
            if length not in (None, sent):
                raise ProxyError(502, _WRONG_LENGTH)
        async with while_reading(self.request, self.limits.client_timeout_s):
            await response.write_eof()

    def _hold(self, count: int) -> None:
        if not self.response_memory.add(count):
            raise ProxyError(502, "The response was dropped, because too many large bodies are in transit.")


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
