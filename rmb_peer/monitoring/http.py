"""A minimal HTTP server for monitoring endpoints, each served by a function.

aiohttp is imported only when the server is started.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple

import orjson

if TYPE_CHECKING:
    from aiohttp import web

JSON = "application/json"


class Page(NamedTuple):
    """An HTTP response: status, body and content type."""

    status: int
    body: bytes
    content_type: str = JSON


def json_page(status: int, value: object) -> Page:
    """Build an HTTP response whose body is `value` as JSON."""
    return Page(status, orjson.dumps(value))


@asynccontextmanager
async def serve_pages(
    host: str,
    port: int,
    pages: Mapping[str, Callable[[], Awaitable[Page]]],
    server: str,
    add_more: "Callable[[web.Application], None] | None" = None,
) -> AsyncIterator[str]:
    """Run an HTTP server for the duration of the block, and yield the bound `host:port`.

    Args:
        host, port: the bind address; port 0 selects a free port, and `::` means all addresses, including IPv4.
        pages: the handler for each path.
        server: the `Server` header.
        add_more: adds further routes.

    Raises:
        OSError: the address cannot be bound.
    """
    from aiohttp import hdrs, web

    from rmb_peer.monitoring.status_page.access import FOREIGN_HOST, may_be_rebound

    def route(page: Callable[[], Awaitable[Page]]) -> Callable[[web.Request], Awaitable[web.Response]]:
        async def answer(request: web.Request) -> web.Response:
            if request.path == "/metrics" and may_be_rebound(request.remote, request.headers):
                return web.Response(status=403, text=FOREIGN_HOST)
            status, body, content_type = await page()
            return web.Response(status=status, body=body, headers={hdrs.CONTENT_TYPE: content_type})

        return answer

    async def set_server_header(request: web.Request, response: web.StreamResponse) -> None:
        response.headers[hdrs.SERVER] = server

    app = web.Application()
    for path, page in pages.items():
        app.router.add_get(path, route(page))
    if add_more is not None:
        add_more(app)
    app.on_response_prepare.append(set_server_header)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=1.0)
    await runner.setup()
    try:
        await web.TCPSite(runner, None if host == "::" else host, port).start()
        bound = runner.addresses[0]
        yield f"{bound[0]}:{bound[1]}"
    finally:
        await runner.cleanup()
