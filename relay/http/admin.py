"""Monitoring endpoints: `/metrics`, `/healthz` and `/readyz`."""

from collections.abc import Awaitable, Callable

import orjson
from aiohttp import hdrs, web

from relay.http.public_metrics import PublicMetrics
from relay.mailboxes.base import Mailboxes, MailboxFailed
from relay.monitoring.readiness import Readiness
from rmb_peer.monitoring.prometheus import CONTENT_TYPE
from rmb_peer.monitoring.status_page.access import FOREIGN_HOST, may_be_rebound


def add_admin_routes(
    app: web.Application,
    scrape: Callable[[], Awaitable[bytes]],
    mailboxes: Mailboxes,
    readiness: Readiness,
    *,
    public: PublicMetrics | None = None,
) -> None:
    """Add the `/metrics`, `/healthz` and `/readyz` routes to `app`.

    Args:
        app: the application to extend.
        scrape: returns the metrics of this process, or of all processes.
        mailboxes: pinged by `/healthz`; a relay without Redis is unhealthy.
        readiness: reports whether messages flow end to end.
        public: limits what strangers see of the metrics.
    """

    async def show_metrics(request: web.Request) -> web.StreamResponse:
        if may_be_rebound(request.remote, request.headers):
            return web.Response(status=403, text=FOREIGN_HOST)
        body = await scrape() if public is None else public.shown_to(request, await scrape())
        return web.Response(body=body, headers={hdrs.CONTENT_TYPE: CONTENT_TYPE})

    async def show_health(request: web.Request) -> web.StreamResponse:
        try:
            await mailboxes.ping()
        except MailboxFailed as error:
            return _json({"status": "failing", "reason": str(error)}, 503)
        return _json({"status": "ok"})

    async def show_readiness(request: web.Request) -> web.StreamResponse:
        status, value = await readiness.ask()
        return _json(value, status)

    app.router.add_get("/metrics", show_metrics)
    app.router.add_get("/healthz", show_health)
    app.router.add_get("/readyz", show_readiness)


def _json(value: dict[str, object], status: int = 200) -> web.Response:
    return web.Response(status=status, body=orjson.dumps(value), content_type="application/json")
