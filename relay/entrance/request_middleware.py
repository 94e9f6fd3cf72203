"""The outermost HTTP middleware: resolves the real client address, and marks a connection as busy during a request.

Clients behind a trusted proxy share its address. Their per-address limit is therefore enforced here, per request (a
session counts as the request that started it), and `request.remote` and `request.scheme` are set to the client's.
"""

from collections.abc import Awaitable, Callable
from functools import partial

from aiohttp import web

from relay.connections.upgrade import Upgraded
from relay.entrance.http_refusal import refusal_headers
from relay.entrance.listener import RETRY_S, AcceptedConnection, too_many_connections
from relay.limits.client_address import Client, client_of, read_address, site_of, within
from relay.limits.occupancy import Occupancy
from relay.limits.settings import LimitSettings
from relay.monitoring.metrics import Metrics

FORWARDED_FOR = "X-Forwarded-For"
FORWARDED_PROTO = "X-Forwarded-Proto"

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


class RequestMiddleware:
    """aiohttp middleware that tracks in-flight requests and applies per-address limits to proxied clients."""

    def __init__(self, settings: LimitSettings, metrics: Metrics, occupancy: Occupancy[str]) -> None:
        """Create the middleware.

        Args:
            settings: the limits and the trusted proxies.
            metrics: counts rejections.
            occupancy: counts connections per address.
        """
        self._settings = settings
        self._metrics = metrics
        self._occupancy = occupancy

    def add_to(self, app: web.Application) -> None:
        """Install this middleware in `app`, before all others."""
        app.middlewares.insert(0, self._middleware)

    @web.middleware
    async def _middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        accepted = accepted_connection(request)
        if accepted is not None:
            accepted.request_began()
        try:
            return await self._handle(request, handler)
        finally:
            if accepted is not None:
                accepted.request_ended()

    async def _handle(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        client = self._client(request)
        if client.address != request.remote or client.secure != request.secure:
            request = request.clone(remote=client.address, scheme="https" if client.secure else "http")
        if not client.proxied or within(read_address(client.address), self._settings.uncounted):
            return await handler(request)
        site = site_of(client.address)
        if not self._occupancy.enter(site):
            refusal = too_many_connections(site, self._settings)
            self._metrics.refusals[refusal.reason] += 1
            headers = refusal_headers(refusal.reason, RETRY_S)
            return web.Response(status=429, text=refusal.text, headers=headers)
        response: web.StreamResponse | None = None
        try:
            response = await handler(request)
        finally:
            if isinstance(response, Upgraded):
                response.at_end.append(partial(self._occupancy.leave, site))
            else:
                self._occupancy.leave(site)
        return response

    def _client(self, request: web.Request) -> Client:
        peer = request.remote or ""
        forwarded_for = request.headers.getall(FORWARDED_FOR, [])
        trusted = self._settings.trusted_proxies
        if forwarded_for and not within(read_address(peer), trusted):
            self._metrics.untrusted_proxies.note_header(peer)
        return client_of(peer, request.secure, forwarded_for, request.headers.getall(FORWARDED_PROTO, []), trusted)


def accepted_connection(request: web.Request) -> AcceptedConnection | None:
    """Return the object that tracks the TCP connection on which `request` arrived.

    Return `None` if the connection is closed, or did not come through one of the relay's own listening sockets
    (`Listener`).
    """
    transport = request.transport
    protocol = None if transport is None else transport.get_protocol()
    return protocol if isinstance(protocol, AcceptedConnection) else None
