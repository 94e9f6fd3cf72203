"""Keeps the metrics about partners from strangers on the public port."""

import logging

from aiohttp import web

from rmb_peer.monitoring.status_page.access import Access
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("relay")
_WITHHELD = (
    "a client got /metrics without the series about partners: if it is your scraper, let it send the token of "
    "--status-token-file, or use --admin-listen or --public-metrics all"
)


class PublicMetrics:
    """Filters the text of `/metrics`, which may be the sum of several processes."""

    def __init__(self, access: Access) -> None:
        """Show everything to the clients that `access` welcomes."""
        self._access = access
        self._has_warned = False

    def shown_to(self, request: web.Request, text: bytes) -> bytes:
        """Return the metrics that a client may see. The names of outboxes contain a part of their partner's key."""
        if self._access.answer(request.remote, request.headers) == "welcome":
            return text
        lines = text.splitlines(keepends=True)
        shown = [line for line in lines if b"relay_partner_" not in line and b'.partner.invalid"' not in line]
        if len(shown) < len(lines) and not self._has_warned:
            self._has_warned = True
            event(_LOG, logging.WARNING, _WITHHELD, client=request.remote)
        return b"".join(shown)
