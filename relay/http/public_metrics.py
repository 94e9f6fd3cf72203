"""Keeps the metrics about partners, and which problems a network has, from strangers on the public port."""

import logging
import re

from aiohttp import web

from relay.monitoring.problems import NETWORK_PREFIXES, PARTNER_OUTBOX, UNDISCLOSED
from rmb_peer.monitoring.status_page.access import Access
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Severity

_LOG = get_logger("relay")
_PARTNER_LABEL = f'{PARTNER_OUTBOX}"'.encode()
_NETWORK_CODE = re.compile(rf'^rmb_problems\{{code="(?:{"|".join(NETWORK_PREFIXES)})'.encode())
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
        shown = [line for line in lines if b"relay_partner_" not in line and _PARTNER_LABEL not in line]
        if len(shown) < len(lines) and not self._has_warned:
            self._has_warned = True
            event(_LOG, logging.WARNING, _WITHHELD, client=request.remote)
        return b"".join(_without_network_codes(shown))


def _without_network_codes(lines: list[bytes]) -> list[bytes]:
    """Replace the network's problems by their number for each severity."""
    hidden = [line for line in lines if _NETWORK_CODE.match(line)]
    shown = [line for line in lines if not _NETWORK_CODE.match(line)]
    for severity in Severity:
        label = f'severity="{severity}"'
        if count := sum(float(line.rpartition(b" ")[2]) for line in hidden if label.encode() in line):
            first = shown.index(b"# TYPE rmb_problems gauge\n") + 1  # a sorted position would hint at the code
            shown.insert(first, f'rmb_problems{{code="{UNDISCLOSED}",{label}}} {count:g}\n'.encode())
    return shown
