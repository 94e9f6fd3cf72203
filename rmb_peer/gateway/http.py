"""The HTTP port of a gateway: status page, `/metrics`, `/healthz`, `/readyz`. Optional; an `StatusCollector` answers.

aiohttp is imported only when a port is asked for.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from rmb_peer import __version__
from rmb_peer.gateway.status import StatusCollector
from rmb_peer.monitoring.http import Page, json_page, serve_pages
from rmb_peer.monitoring.prometheus import CONTENT_TYPE
from rmb_peer.protocol.errors import BadRequest, OtherError
from rmb_peer.runtime.setting_values import listen_address

HOST_DEFAULT = "127.0.0.1"
"""Metrics show who talks how much, so other machines see them only where the operator names an address."""


def parse_http_address(text: str) -> tuple[str, int]:
    """Host and port of `HOST:PORT`, `[IPv6]:PORT`, `:PORT` or `PORT`; port 0 picks a free one.

    Raises:
        BadRequest: it is none of these.
    """
    try:
        host, port = listen_address(text)
    except ValueError:
        raise BadRequest(f"http must be HOST:PORT or PORT, not {text[:80]!r}") from None
    return host or HOST_DEFAULT, port


@asynccontextmanager
async def listening(
    address: str, observation: StatusCollector, redis_url: str, token_file: Path | None
) -> AsyncIterator[str]:
    """Serve until the end of the block; yields `host:port`.

    Args:
        address: see `parse_http_address`.
        observation: answers.
        redis_url: the store of the gateway, for the status page.
        token_file: holds the token that the status page requires, see `status_page.access`.

    Raises:
        BadRequest: `address` is none, or the token file cannot be used.
        OtherError: the port is taken, or the address is not ours.
    """
    from rmb_peer.gateway.status_source import GatewaySource
    from rmb_peer.monitoring.status_page.access import Access, read_token
    from rmb_peer.monitoring.status_page.serving import StatusPage

    host, port = parse_http_address(address)
    status_page = StatusPage(GatewaySource(observation, redis_url).source(), Access(read_token(token_file)))

    async def metrics() -> Page:
        return Page(200, observation.metrics(), CONTENT_TYPE)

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
