"""The connections to an offered HTTP service. Callers never share one, because a login may be bound to it."""

import asyncio
import logging
import os
import re
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, cast

import aiohttp
from aiohttp.abc import ResolveResult
from aiohttp.client_proto import ResponseHandler
from aiohttp.http import HttpProcessingError, RawResponseMessage

from rmb_peer.connections.core.limits import UNSENT_BYTES
from rmb_peer.http.header_bytes import keep_header_bytes
from rmb_peer.http.internals import has_private, overrides_fit, takes
from rmb_peer.http.messages import CONTINUE, HEAD_BYTES_MAX, HttpRequest, is_interim
from rmb_peer.http.sized_reads import ReadBudget, SizedReads
from rmb_peer.runtime.concurrency.tasks import TaskSet
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.authorities import http_tls
from rmb_peer.transport.localhost import is_localhost, service_addresses
from rmb_peer.transport.tcp import limit_unsent

IDLE_POOLS_MAX = 256
"""Maximum number of pools without a running request. Beyond it, the caller with the most loses its oldest."""

LOGIN_IDLE_S = 60.0
"""How long the connection of a login is kept without a request. The next step of a handshake may wait for a worker."""

ON_INTERIM: ContextVar[Callable[[RawResponseMessage], None] | None] = ContextVar("on_interim", default=None)
"""Gets the interim responses to the requests of the current task, apart from 100."""

_HEAD_END = re.compile(rb"\n\r?\n|^\r?\n")  # the second, if the previous read has ended within it
_CONNECTION_LOGINS = ("ntlm", "negotiate", "nego2", "kerberos", "pku2u")
_CHALLENGE = re.compile(rf"(^|,)\s*({'|'.join(_CONNECTION_LOGINS)})\b", re.I)

_CHECKED_BYTES_MAX = 64 * 1024
_START_OF_METHOD = re.compile(rb"\s*[a-z-]+", re.I)
_PARTS_OF_REQUESTS = (b"\n", b"\r", b" /", b"\t/", b"http/")

_LOG = get_logger("serve")

_Owner = tuple[str, object]


@dataclass(slots=True)
class _Pool:
    session: aiohttp.ClientSession
    requests: int = 0


class _Handler(ResponseHandler):
    """Keeps the responses that aiohttp would discard.

    These are interim ones, one with stray bytes after it, and one that the service sent before a write of an upload
    failed. The last is read from the socket, which is impossible with TLS.
    """

    _awaits_head = _awaits_close = False

    def __init__(self, reads: ReadBudget) -> None:
        super().__init__(asyncio.get_running_loop())
        self._reads = reads
        self._on_interim = ON_INTERIM.get()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        limit_unsent(cast(asyncio.Transport, transport), UNSENT_BYTES)
        SizedReads(cast(asyncio.Transport, transport), self._reads, lambda: self._payload)

    def set_response_params(self, **options: Any) -> None:
        self._awaits_head = True
        self._on_interim = ON_INTERIM.get()
        super().set_response_params(**options)

    def data_received(self, data: bytes) -> None:
        """Parse the head apart from what follows, because an error discards all messages of the same call."""
        start = 0
        while self._awaits_head and (found := _HEAD_END.search(data, start)):
            super().data_received(data[start : found.end()])
            start = found.end()
            if self.exception() is not None or start == len(data):
                return
        super().data_received(data[start:])

    def feed_data(self, data: Any, size: int = 0) -> None:
        head = data[0]
        if not is_interim(head.code):
            self._awaits_head = False
            self._on_interim = None
            self._awaits_close = not head.chunked and "Content-Length" not in head.headers
        elif head.code > CONTINUE and self._on_interim is not None:
            self._on_interim(head)
        super().feed_data(data, size)

    def set_exception(self, exc: BaseException, *cause: BaseException) -> None:
        if isinstance(exc, aiohttp.ClientOSError):
            self._read_rest()
        elif isinstance(exc, HttpProcessingError) and not self._awaits_head and self._payload is not None:
            if self._payload.is_eof():
                event(_LOG, logging.WARNING, "ignored bytes after the end of a response of the HTTP service")
            else:  # a malformed chunk; the parser in C would leave the body's reader waiting
                self._payload.set_exception(exc)
        super().set_exception(exc, *cause)

    def eof_received(self) -> None:
        self._awaits_close = False
        super().eof_received()

    def connection_lost(self, exc: BaseException | None) -> None:
        """aiohttp would take a reset for the end of a body without a length (RFC 9112, 8)."""
        if isinstance(exc, ConnectionError):
            self._read_rest()
        is_closed = exc is None or isinstance(exc, BrokenPipeError)  # the second is a reset after an orderly close
        if self._awaits_close and not is_closed and self._payload is not None and not self._payload.is_eof():
            self._payload.set_exception(aiohttp.ClientPayloadError())
        super().connection_lost(exc)

    def _read_rest(self) -> None:
        transport = self.transport
        if transport is not None and self._parser is not None and not transport.get_extra_info("sslcontext"):
            with suppress(OSError, AttributeError, ValueError):  # the socket may be closed already
                if data := os.read(transport.get_extra_info("socket").fileno(), 4 * HEAD_BYTES_MAX):
                    self.data_received(data)


def _handler_fits(reads: ReadBudget) -> bool:
    return (
        takes(ResponseHandler, "__init__", 1)
        and overrides_fit(_Handler, "set_response_params", "feed_data", "set_exception")
        and has_private(_Handler(reads), "_parser", "_payload")
    )


class _Resolver(aiohttp.ThreadedResolver):
    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        if not is_localhost(host):
            return await super().resolve(host, port, family)
        return [
            ResolveResult(hostname=host, host=address[0], port=port, family=kind, proto=proto, flags=0)
            for kind, _, proto, _, address in await service_addresses(host, port)
        ]


class ConnectionPools:
    """One pool for each caller, and one for each of its clients that has sent a login such as NTLM.

    A server that ignores a request's body reads it as the next request, which `serve` has not checked. A request
    whose body could pass for one therefore gets a connection of its own, with `Connection: close`.

    Attributes:
        reads: the budget of their sockets.
    """

    def __init__(
        self, idle_s: float, read_bytes: int, *, unix_socket: Path | None = None, tls: ssl.SSLContext | None = None
    ) -> None:
        """Keep connections for `idle_s` after their last request, with read buffers of `read_bytes`.

        They go to `unix_socket` if it is given. `tls` replaces the default check of a certificate.
        """
        keep_header_bytes()
        self._unix_socket = unix_socket
        self._tls = tls
        self._idle_s = idle_s
        self._read_bytes = read_bytes
        self.reads = ReadBudget()
        self._has_logins = False
        self._closing_session: aiohttp.ClientSession | None = None
        self._pools: dict[_Owner, _Pool] = {}
        self._idle: dict[_Owner, asyncio.TimerHandle] = {}
        self._closing: TaskSet[asyncio.Task[None]] = TaskSet()

    @asynccontextmanager
    async def session(
        self, source: str, request: HttpRequest, *, is_streamed: bool = False
    ) -> AsyncIterator[aiohttp.ClientSession]:
        """Yield the pool for a request from the address `source`. The response must be read within the block.

        A login that names no client gets a connection for this request alone. `is_streamed` means that the
        request has a body that is not known yet.
        """
        owner: _Owner = source, request.client
        is_single_use = False
        if _has_connection_login(request):
            if is_single_use := request.client is None:
                owner = source, object()
        elif owner not in self._pools:
            owner = source, None
        needs_connection = self._has_logins and owner[1] is not None and not is_single_use
        if not needs_connection and (is_streamed or _may_pass_for_request(request.body)):
            self._closing_session = self._closing_session or self._new_session(None)
            yield self._closing_session
            return
        if (pool := self._pools.get(owner)) is None:
            pool = self._pools[owner] = _Pool(self._new_session(self._idle_s_of(owner)))
        if (timer := self._idle.pop(owner, None)) is not None:
            timer.cancel()
        pool.requests += 1
        try:
            yield pool.session
        finally:
            pool.requests -= 1
            if not pool.requests and owner in self._pools:
                idle_s = 0 if is_single_use else self._idle_s_of(owner)
                self._idle[owner] = asyncio.get_running_loop().call_later(idle_s, self._drop, owner)
                if len(self._idle) > IDLE_POOLS_MAX:
                    ((most, _),) = Counter(map(_twin_of, self._idle)).most_common(1)
                    self._drop(next(one for one in self._idle if _twin_of(one) == most))

    def note(self, response: aiohttp.ClientResponse) -> None:
        """Learn whether the service uses logins. A caller's word for that would let it keep any connection open."""
        if any(map(_CHALLENGE.search, response.headers.getall("WWW-Authenticate", ()))):
            self._has_logins = True

    def _idle_s_of(self, owner: _Owner) -> float:
        return self._idle_s if owner[1] is None else LOGIN_IDLE_S

    async def aclose(self) -> None:
        """Close all connections."""
        for owner in list(self._pools):
            self._drop(owner)
        await asyncio.gather(*self._closing)
        if self._closing_session is not None:
            await self._closing_session.close()

    def _drop(self, owner: _Owner) -> None:
        if (timer := self._idle.pop(owner, None)) is not None:
            timer.cancel()
        self._closing.keep(asyncio.create_task(self._pools.pop(owner).session.close()))

    def _new_session(self, idle_s: float | None) -> aiohttp.ClientSession:
        """Without `idle_s`, each connection carries one request."""
        reuse: dict[str, Any] = {"force_close": True} if idle_s is None else {"keepalive_timeout": idle_s}
        connector = (
            aiohttp.TCPConnector(limit=0, ssl=self._tls or http_tls(), resolver=_Resolver(), **reuse)
            if self._unix_socket is None
            else aiohttp.UnixConnector(str(self._unix_socket), limit=0, **reuse)
        )
        if has_private(connector, "_factory") and _handler_fits(self.reads):
            connector._factory = partial(_Handler, self.reads)  # type: ignore[assignment]
        return aiohttp.ClientSession(
            connector=connector,
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
            auto_decompress=False,
            trust_env=False,
            timeout=aiohttp.ClientTimeout(total=None),
            read_bufsize=self._read_bytes,
            max_field_size=HEAD_BYTES_MAX // 2,
        )


def _twin_of(owner: _Owner) -> str:
    return owner[0].partition(":")[0]


def _may_pass_for_request(body: bytes) -> bool:
    """Return whether an unread body could be a request, or give the next one another method, target or header."""
    if len(body) > _CHECKED_BYTES_MAX or _START_OF_METHOD.fullmatch(body):
        return True
    return any(map(body.lower().__contains__, _PARTS_OF_REQUESTS))


def _has_connection_login(request: HttpRequest) -> bool:
    return any(
        name.lower() == "authorization" and value.lstrip().lower().startswith(_CONNECTION_LOGINS)
        for name, value in request.headers
    )
