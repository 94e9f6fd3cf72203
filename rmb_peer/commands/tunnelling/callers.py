"""Decides whether a request that the gateway has admitted may still run; see "Tables" in connections/DESIGN.md."""

import asyncio
import time
from collections.abc import Callable, Collection, Coroutine

from rmb_peer.connections.connection import Reset
from rmb_peer.connections.log_line import LogLine
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import NotAllowed
from rmb_peer.queues.codec.program_side import Request
from rmb_peer.runtime.logs import get_logger
from rmb_peer.runtime.tunnel_reports import OWN_SITE
from rmb_peer.sdk.errors import EXPIRED

_Error = tuple[int, str]


class Callers:
    """Who may call one service. That service may run in another thread."""

    def __init__(
        self, allow: Callable[[], Collection[str]], ask: Callable[[int, str], Coroutine[None, None, list[str]]]
    ) -> None:
        """`allow` returns the present words of the table, and `ask` those by which the gateway allows a twin now."""
        self._allow = allow
        self._ask = ask
        self._loop = asyncio.get_running_loop()

    def rejection(self, request: Request) -> _Error | Coroutine[None, None, _Error | None] | None:
        """Reject a request unless the gateway allows it by a word that this process has in its table too."""
        if self._has_any(request.allowed_as):
            return None
        return self._check_again(request) if request.allowed_as else _reject(request)

    def _has_any(self, words: Collection[str]) -> bool:
        return not {OWN_SITE, *self._allow()}.isdisjoint(words)

    async def _check_again(self, request: Request) -> _Error | None:
        asking = self._ask(Address.parse(request.return_to.source).twin, request.command)
        words = await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(asking, self._loop))
        if request.expired(int(time.time())):
            return EXPIRED, "request expired before the gateway could check it against the changed `allow`"
        return None if self._has_any(words) else _reject(request)


def _reject(request: Request) -> _Error:
    text = (
        f"the gateway has not allowed this request by the present `allow` of '{request.command}': send it again, "
        "and if that fails, ask the site's operator to run `rmb-peer status`"
    )
    caller = request.return_to
    line = LogLine(get_logger("serve"), request.source_name or caller.source, request.command, uid=caller.reference)
    line.write(Reset(NotAllowed.code, text), "request rejected")
    return NotAllowed.code, text
