"""A service that forwards each request of one command to an HTTP server, and streams the response back."""

import asyncio
import logging
import math
import os
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Coroutine, Iterator
from contextlib import aclosing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import aiohttp
from aiohttp.http import HttpProcessingError
from yarl import URL

from rmb_peer.http.base_url import CALLER, BaseUrl
from rmb_peer.http.connection_pools import ConnectionPools
from rmb_peer.http.messages import (
    HEAD_BYTES_MAX,
    HEADERS_MAX,
    SCHEMA,
    BadHttpMessage,
    Headers,
    HttpRequest,
    HttpResponse,
    decode_request,
    encode_response,
    read_headers,
    response_headers,
)
from rmb_peer.monitoring.request_counts import RequestCounts
from rmb_peer.runtime.former_names import keep_former_names
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.relay_trust import PinMismatch, pinned_context
from rmb_peer.runtime.server import collect_seldom, event_loop_factory
from rmb_peer.sdk.errors import BAD_REQUEST, TOOK_TOO_LONG, ServiceError
from rmb_peer.sdk.handling import Request
from rmb_peer.sdk.payloads import Payload
from rmb_peer.sdk.service import Service

keep_former_names(__name__)

PART_BYTES = 256 * 1024
"""Maximum body bytes in one part of a streamed response."""

GATHER_S = 0.05
"""How long a body of unknown length may take to end before it is streamed instead of sent as one part."""

IDLE_CONNECTION_S = 1.0
"""How long an idle connection is reused.

It is shorter than the keep-alive timeout of common servers (2 s in Gunicorn), so that a POST, which is never repeated,
does not meet a connection that the server is just closing.
"""

HEARTBEAT_S_MIN, HEARTBEAT_S_MAX = 0.5, 10.0
"""Range of the interval between the empty parts that keep a quiet event stream from timing out."""

BAD_GATEWAY = 502

_WRONG_NAME = (62, 64)  # the X.509 errors for another host name and another IP address

_LOG = get_logger("serve")


class HttpService(Service):
    """A `Service` for one command, whose handler is an HTTP server."""

    def __init__(
        self,
        redis_url: str,
        command: str,
        base: BaseUrl,
        *,
        workers: int,
        timeout_s: float,
        whole_bytes_max: int,
        lease_s: float,
        retries: int,
        description: str | None = None,
        spare_workers: int | None = None,
        unix_socket: Path | None = None,
        pins: Collection[str] = (),
        counts: RequestCounts | None = None,
    ) -> None:
        """Configure the service.

        Args:
            redis_url: the gateway's Redis.
            command: the name under which the server is offered.
            base: the only URL prefix that requests can reach.
            workers: number of concurrent requests, apart from those of spare workers.
            timeout_s: limit for the first part of a response, and for each pause in the body after that.
            whole_bytes_max: the largest body for a caller that does not accept a stream.
            lease_s: as in `Service`.
            retries: as in `Service`. A retry repeats the request whatever its method is.
            description: as in `Service.add`.
            spare_workers: further workers for twins with few running requests. The default is a quarter of `workers`,
                rounded up; with a single worker it is 0, so that requests never overlap.
            unix_socket: where to connect, in place of the host and port of `base`.
            pins: the TLS keys by which the server is accepted, in place of a CA.
            counts: where requests are counted.
        """
        super().__init__(redis_url, lease_s=lease_s, retries=retries)
        self._base = base
        self._origin = URL(base.origin)
        self._timeout_s = timeout_s
        self._whole_bytes_max = whole_bytes_max
        self._counts = counts or RequestCounts()
        self._tls_name = None
        if base.host and base.host != CALLER and self._origin.scheme == "https":
            self._tls_name = re.sub(r":[0-9]+$", "", base.host).strip("[]")
        tls = pinned_context(base.origin, set(pins)) if pins else None
        self._pools = ConnectionPools(IDLE_CONNECTION_S, PART_BYTES, unix_socket=unix_socket, tls=tls)
        if spare_workers is None:
            spare_workers = 0 if workers == 1 else math.ceil(workers / 4)
        self._spare_workers = spare_workers
        self.add(command, self._respond, concurrency=workers, description=description)

    def _run_loop(self, main: Coroutine[None, None, None]) -> None:
        with asyncio.Runner(loop_factory=event_loop_factory()) as runner:
            collect_seldom()
            runner.run(main)

    async def serve(self) -> None:
        """Serve until `stop` is called, then close the connections to the HTTP server."""
        async with aclosing(self._pools):
            await super().serve()

    async def _respond(self, request: Request) -> Payload | AsyncIterator[Payload]:
        exchange = self._exchange(request)
        first, more = await anext(exchange)
        if more:
            return _parts(first, exchange)
        await exchange.aclose()
        return Payload(first, SCHEMA)

    async def _exchange(self, request: Request) -> AsyncGenerator[tuple[bytes, bool], None]:
        """Yield each part, and whether more may follow. Closing the generator closes an unfinished connection."""
        with self._counts.request(), self._service_errors(request):
            deadline = asyncio.get_running_loop().time() + self._timeout_s
            upstream = self._base.upstream_request(decode_request(request.payload), request.twin, request.source_name)
            async with (
                self._pools.session(request.source, upstream) as session,
                await self._send(session, upstream, deadline) as response,
            ):
                head = self._head_of(response, upstream)
                self._counts.responses[head.status] += 1
                content = response.content
                if response.content_type == "text/event-stream" and not content.is_eof():
                    if not request.stream:
                        raise ServiceError(BAD_GATEWAY, _NO_STREAM.format("an event stream"))
                    yield encode_response(head), True
                    interval_s = min(max((request.ends_at_s - time.time()) / 3, HEARTBEAT_S_MIN), HEARTBEAT_S_MAX)
                    while not _complete(content):
                        yield await _read_for(content, interval_s), True
                    return
                async with asyncio.timeout_at(deadline):
                    body = await (self._first_bytes(response) if request.stream else self._whole_body(content))
                yield encode_response(replace(head, body=body)), not _complete(content)
                while True:
                    async with asyncio.timeout(self._timeout_s):
                        body = await content.read(PART_BYTES)
                    if not body:
                        return
                    yield body, True

    async def _send(
        self, session: aiohttp.ClientSession, upstream: HttpRequest, deadline: float
    ) -> aiohttp.ClientResponse:
        """Send the request. If the connection breaks, aiohttp repeats it once, and only for an idempotent method."""

        async def send(request: HttpRequest) -> aiohttp.ClientResponse:
            return await session.request(
                request.method,
                self._origin.with_path(request.target, encoded=True),  # with the query, which then is not normalised
                headers=_one_spelling(request.headers),
                data=request.body or None,
                allow_redirects=False,
                server_hostname=self._tls_name,
            )

        async with asyncio.timeout_at(deadline):
            response = await send(upstream)
            if again := self._base.without_slash(upstream, response.status, response.headers.get("Location", "")):
                response.release()
                return await send(again)
            return response

    def _head_of(self, response: aiohttp.ClientResponse, upstream: HttpRequest) -> HttpResponse:
        """Return the response for the caller, without its body."""
        if response.status < 200:
            raise ServiceError(BAD_GATEWAY, "the HTTP service switched protocols, which is not supported")
        codings = ",".join(response.headers.getall("Transfer-Encoding", ())).lower().replace(",", " ").split()
        if set(codings) - {"chunked", "identity"}:
            raise ServiceError(BAD_GATEWAY, _DROPPED.format("it has a Transfer-Encoding other than chunked"))
        received = response_headers(read_headers(response.raw_headers))
        headers = self._base.with_relative_locations(received, upstream=upstream)
        if len(headers) < len(received):
            removed = {name.lower() for name, _ in received} - {name.lower() for name, _ in headers}
            if "location" in removed and 300 <= response.status < 400:
                cause = "it redirects to a path outside the base URL; offer a base URL that contains that path"
                raise ServiceError(BAD_GATEWAY, _DROPPED.format(cause))
            event(_LOG, logging.INFO, "removed response headers that point outside the base URL", url=str(self._base))
        reason = response.reason if response.reason and response.reason.isascii() else None
        head = HttpResponse(response.status, headers, reason=reason)
        if len(headers) > HEADERS_MAX or len(encode_response(head)) > HEAD_BYTES_MAX:
            cause = f"it has more than {HEADERS_MAX} headers, or more than {HEAD_BYTES_MAX} bytes of them"
            raise ServiceError(BAD_GATEWAY, _DROPPED.format(cause))
        return head

    async def _first_bytes(self, response: aiohttp.ClientResponse) -> bytes:
        """Return a small body completely, and otherwise what is available soon."""
        content, body = response.content, bytearray()
        if response.content_length is not None and response.content_length <= PART_BYTES:
            return await content.read()
        with suppress(TimeoutError):
            async with asyncio.timeout(GATHER_S):
                while len(body) < PART_BYTES and not content.at_eof():
                    body += await content.read(PART_BYTES - len(body))
        return bytes(body)

    async def _whole_body(self, content: aiohttp.StreamReader) -> bytes:
        body = bytearray()
        while data := await content.readany():
            body += data
            if len(body) > self._whole_bytes_max:
                size = f"larger than {self._whole_bytes_max} bytes (--output-max of serve)"
                raise ServiceError(BAD_GATEWAY, _NO_STREAM.format(size))
        return bytes(body)

    @contextmanager
    def _service_errors(self, request: Request) -> Iterator[None]:
        """Log a failure and turn it into the caller's error. Errors are not encrypted, so they never name a URL."""
        try:
            try:
                yield
            except BadHttpMessage as error:
                raise ServiceError(BAD_REQUEST, f"invalid HTTP request: {error}") from None
            except (aiohttp.ClientError, HttpProcessingError, ConnectionError) as error:
                raise ServiceError(BAD_GATEWAY, _describe(error)) from None
            except TimeoutError:
                text = f"the HTTP service did not respond within {self._timeout_s:g} s (--timeout of serve)"
                raise ServiceError(TOOK_TOO_LONG, f"{text}; the request may have run") from None
        except ServiceError as error:
            self._counts.errors[error.code] += 1
            event(
                _LOG, logging.WARNING, "HTTP request failed", url=str(self._base), uid=request.uid,
                source=request.source, code=error.code, reason=error.text,
            )  # fmt: skip
            raise


_DROPPED = "the request has run, but its response was dropped: {}"
_NO_STREAM = _DROPPED.format("it is {}, and the caller or a gateway does not accept streams")


async def _parts(first: bytes, rest: AsyncGenerator[tuple[bytes, bool], None]) -> AsyncIterator[Payload]:
    async with aclosing(rest):
        yield Payload(first, SCHEMA)
        async for body, _ in rest:
            yield Payload(body, SCHEMA)


async def _read_for(content: aiohttp.StreamReader, timeout_s: float) -> bytes:
    """Return the next bytes of a body, or none after the timeout."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            return await content.read(PART_BYTES)
    return b""


def _complete(content: aiohttp.StreamReader) -> bool:
    return content.at_eof() and content.exception() is None


def _one_spelling(headers: Headers) -> list[tuple[str, str]]:
    """Spell a repeated name the same way each time; otherwise aiohttp keeps only the last value."""
    spellings: dict[str, str] = {}
    return [(spellings.setdefault(name.lower(), name), value) for name, value in headers]


def _describe(error: Exception) -> str:
    match error:
        case aiohttp.ClientConnectorCertificateError(certificate_error=PinMismatch(found=found)):
            return f"the TLS key of the HTTP service is not the one in --pin (it has {found}); the request was not sent"
        case aiohttp.ClientConnectorCertificateError():
            reason = getattr(error.certificate_error, "verify_code", None)
            if reason in _WRONG_NAME:
                return "the certificate of the HTTP service is for another name; give that name in --host, or use --pin"
            return (
                f"the certificate of the HTTP service is not trusted (X.509 error {reason}); "
                "set SSL_CERT_FILE to its CA, or use --pin"
            )
        case aiohttp.ClientSSLError():
            return "the TLS handshake with the HTTP service failed; check the scheme and port of --http"
        case aiohttp.ClientConnectorDNSError():
            return "the host name of the HTTP service cannot be resolved; the request was not sent"
        case aiohttp.ClientConnectorError():
            cause = os.strerror(error.errno) if error.errno else "no connection"
            return f"the HTTP service is not reachable ({cause}); check that it is running"
        case aiohttp.ClientPayloadError():
            return "the response of the HTTP service is incomplete: its connection ended before the body did"
        case aiohttp.ClientResponseError() | HttpProcessingError():
            return (
                "the HTTP service sent an invalid response: a malformed or oversized head, bytes beyond its "
                "Content-Length, or a body where none is allowed (HEAD, 204, 304)"
            )
        case _:
            return (
                "the HTTP service closed the connection before its response was complete; it may have run the request"
            )
