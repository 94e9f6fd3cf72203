"""The gateway's optional HTTP server: status page, `/metrics`, `/healthz` and `/readyz`.

aiohttp is imported only if the server is enabled.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

from redis.exceptions import RedisError

from rmb_peer import __version__
from rmb_peer.gateway.monitoring.status import StatusProvider
from rmb_peer.monitoring.http import Page, json_page, serve_pages
from rmb_peer.monitoring.offers import Selection
from rmb_peer.monitoring.prometheus import CONTENT_TYPE
from rmb_peer.protocol.errors import BadRequest, OtherError
from rmb_peer.queues.keys import STATUS_TOKEN
from rmb_peer.runtime.configuration.setting_values import listen_address
from rmb_peer.store.library import open_redis

HOST_DEFAULT = "127.0.0.1"
"""Default bind address. Metrics reveal traffic patterns, so remote access requires an explicit address."""


def parse_http_address(text: str) -> tuple[str, int]:
    """Parse `HOST:PORT`, `[IPv6]:PORT`, `:PORT` or `PORT` into host and port; port 0 selects a free port.

    Raises:
        BadRequest: the string has none of these forms.
    """
    try:
        host, port = listen_address(text)
    except ValueError:
        raise BadRequest(f"http must be HOST:PORT or PORT, not {text[:80]!r}") from None
    return host or HOST_DEFAULT, port


@asynccontextmanager
async def listening(
    address: str,
    observation: StatusProvider,
    redis_url: str,
    token_file: Path | None,
    selection: Selection | None = None,
) -> AsyncIterator[str]:
    """Run the HTTP server for the duration of the block, and yield the bound `host:port`.

    Args:
        address: see `parse_http_address`.
        observation: supplies status, metrics and readiness.
        redis_url: the gateway's Redis, which the status page and the gauge of problems read.
        token_file: holds the token that the status page requires; without it, a generated one is kept in Redis.
        selection: completes the commands that the status page offers.

    Raises:
        BadRequest: `address` is invalid, or the token file cannot be used.
        OtherError: the port is in use, or the address is not local.
    """
    from rmb_peer.gateway.monitoring.status_gauge import ProblemsGauge
    from rmb_peer.gateway.monitoring.status_source import GatewaySource
    from rmb_peer.monitoring.status_page.access import open_access
    from rmb_peer.monitoring.status_page.routes import StatusPage

    async def call(*words: str) -> Any:
        async with aclosing(open_redis(redis_url)) as redis:
            return await redis.execute_command(*words)

    host, port = parse_http_address(address)
    access = await open_access(token_file, call, STATUS_TOKEN, (RedisError, OSError))
    status_page = StatusPage(GatewaySource(observation, redis_url).source(), access, selection=selection)
    gauge = ProblemsGauge(observation, redis_url)

    async def metrics() -> Page:
        return Page(200, observation.metrics() + await gauge.text(), CONTENT_TYPE)

    async def health() -> Page:
        return json_page(200, {"status": "ok", "state": observation.state})

    async def ready() -> Page:
        readiness = await observation.readiness()
        return json_page(200 if readiness.ready else 503, {"ready": readiness.ready, **readiness.facts})

    pages = {"/metrics": metrics, "/healthz": health, "/readyz": ready}
    async with AsyncExitStack() as stack:
        try:
            bound = await stack.enter_async_context(
                serve_pages(host, port, pages, f"rmb-peer/{__version__}", status_page.add_to)
            )
        except OSError as error:
            raise OtherError(f"cannot listen on {host}:{port} for --http: {error.strerror or error}") from None
        yield bound
