"""The proxy's server: checks each client's request, and runs its exchange within the limits."""

import asyncio
import errno
import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, aclosing, contextmanager
from pathlib import Path

from aiohttp import web

from rmb_peer.connections.drain import Drain
from rmb_peer.connections.local_buffers import bound_buffers
from rmb_peer.http.proxy.access import check_client, check_origin, is_navigation
from rmb_peer.http.proxy.connected import ServiceConnections
from rmb_peer.http.proxy.connections import (
    Connections,
    error_response,
)
from rmb_peer.http.proxy.errors import ProxyError
from rmb_peer.http.proxy.exchange import Exchange
from rmb_peer.http.proxy.limits import Limits, MemoryBudget
from rmb_peer.http.proxy.routes import Route
from rmb_peer.http.proxy.slots import Slots
from rmb_peer.monitoring.prometheus import family
from rmb_peer.monitoring.request_counts import RequestCounts, by_code
from rmb_peer.monitoring.status_page.access import TokenFile
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.address import address_text
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import STOPPED

STOP_S = 2.0
"""Seconds that running requests get to finish when the proxy stops."""

_BACKLOG = 128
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
        origins: Collection[str] = (),
        adds_via: bool = False,
        drain_s: float = 0,
    ) -> None:
        """Configure the proxy. Without a `token`, `host` must be a loopback address.

        A new token in `token_file` replaces it. `to` is the site and command of every request. With `also_ipv6`, the
        proxy also listens on `::1` if it can. Clients may send one of `origins` in place of the proxy's own.
        Running exchanges may continue for `drain_s` after `stop`.
        """
        self._to = to
        self.drain = Drain(drain_s, _LOG)
        self._origins = origins
        self._adds_via = adds_via
        self._also_ipv6 = also_ipv6
        self._token_file = TokenFile(token_file, token)
        self._client = Client(redis_url)
        self._host = host
        self.port = port
        self._limits = limits
        self._slots = Slots(limits.requests)
        self._memory = MemoryBudget()
        self._counts = RequestCounts()
        self._services = ServiceConnections(redis_url, limits)
        self._connections = Connections(
            self._handle, 2 * limits.requests, limits.client_timeout_s, exempt=lambda: self._services.count
        )
        self._stopped = asyncio.Event()
        self.listening = asyncio.Event()

    def stop(self) -> None:
        """Request a graceful shutdown."""
        self._stopped.set()

    def abort(self) -> None:
        """Stop without waiting for `drain_s`."""
        self.stop()
        self.drain.abort()

    async def run(self) -> None:
        """Serve until `stop` is called.

        Raises:
            OSError: the address cannot be bound.
        """
        runner = web.ServerRunner(self._connections, shutdown_timeout=STOP_S / 2)  # aiohttp waits twice
        await runner.setup()
        async with self._client, self._services.connections, aclosing(self._services):
            listeners = ExitStack()
            try:
                self.port = await self._listen(listeners, None if self._host == "::" else self._host)
                if self._also_ipv6:
                    await self._listen_on_ipv6(listeners)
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
                listeners.close()
                self._connections.stop_reuse()
                await self.drain.wait(self._connections.count_busy)
            finally:
                listeners.close()
                self._services.interruption = STOPPED, "the proxy was stopped"
                await runner.cleanup()

    def metrics(self) -> list[str]:
        """Return the lines of the proxy's Prometheus metrics."""
        counts = self._counts
        connections = len(self._connections.connections)
        return [
            *family("proxy_responses_total", "counter", "Responses of services, by status.", by_code(counts.responses)),
            *family("proxy_errors_total", "counter", "The proxy's own errors, by status.", by_code(counts.errors)),
            *family("proxy_requests_running", "gauge", "Requests in progress.", [({}, counts.running)]),
            *family("proxy_requests_max", "gauge", "The value of --requests-max.", [({}, self._limits.requests)]),
            *family("proxy_connections", "gauge", "Open connections of clients.", [({}, connections)]),
            *self._services.connections.metrics(),
        ]

    async def _listen(self, listeners: ExitStack, host: str | None) -> int:
        """Accept clients until `listeners` is closed. Return the port."""
        server = await asyncio.get_running_loop().create_server(self._connections, host, self.port, backlog=_BACKLOG)
        listeners.callback(server.close)
        for listener in server.sockets:
            bound_buffers(listener)
        return int(server.sockets[0].getsockname()[1])

    async def _listen_on_ipv6(self, listeners: ExitStack) -> None:
        try:
            await self._listen(listeners, "::1")
        except OSError as error:  # if the port is in use, clients of `localhost` may reach another program
            level = logging.WARNING if error.errno == errno.EADDRINUSE else logging.DEBUG
            event(_LOG, level, "not listening on ::1", port=self.port, reason=error.strerror)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        headers = self._with_host(request)
        keeps_origin = headers.get("Origin") in self._origins
        target = "/" if (request.method, request.raw_path) == ("OPTIONS", "*") else request.raw_path
        try:
            token = self._token_file.current()
            check_client(headers, token)
            route = Route.parse(headers.get("Host", ""), target, to=self._to)
            if not keeps_origin:
                check_origin(request.method, headers, route)
        except ProxyError as error:
            self._counts.errors[error.status] += 1
            return error_response(request, error)
        if is_navigation(request.method, headers) and (url := route.in_host_form()):
            return web.Response(status=307, headers={"Location": url, "Cache-Control": "no-store"})
        try:
            with (
                self._slot(request, route.site) as free_slot,
                self._memory.share() as memory,
                self._memory.share() as response_memory,
            ):
                exchange = Exchange(
                    request, route, self._limits, memory, response_memory, self._counts, self._services, free_slot,
                    keeps_origin=keeps_origin, adds_via=self._adds_via,
                )  # fmt: skip
                return await exchange.run(self._client, token)
        except ProxyError as error:
            self._counts.errors[error.status] += 1
            return error_response(request, error, site=route.site, command=route.command)

    def _with_host(self, request: web.BaseRequest) -> Mapping[str, str]:
        """HTTP/1.0 needs no `Host`. Browsers always send one, so DNS rebinding cannot use this."""
        if "Host" in request.headers or request.version >= (1, 1):
            return request.headers
        headers = request.headers.copy()
        headers["Host"] = f"localhost:{self.port}"
        return headers

    @contextmanager
    def _slot(self, request: web.BaseRequest, site: int | str) -> Iterator[Callable[[], None]]:
        with ExitStack() as counted:
            counted.enter_context(self._slots.taken(site))
            counted.enter_context(self._counts.request())
            self._connections.set_busy(request.protocol)
            try:
                yield counted.close
            finally:
                self._connections.set_idle(request.protocol)
