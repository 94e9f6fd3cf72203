"""The aiohttp routes of a status page: static files, live updates as server-sent events, message search and the "retry
now" button.

The page's content is computed once for all viewers, and only while somebody has the page open. Chart values are sampled
continuously.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from importlib.resources import files
from typing import Any

import orjson
from aiohttp import hdrs, web

from rmb_peer.monitoring.offers import Selection
from rmb_peer.monitoring.status_page.access import Access, is_from_the_page
from rmb_peer.monitoring.status_page.history import STEP_S, History, Series
from rmb_peer.monitoring.status_page.view import Table, View
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.concurrency.tasks import end_tasks, is_set_within

LOOK_S = 2.0
"""Seconds between the updates sent to a browser that has the status page open. `page.js` reports their absence."""

VIEWERS_MAX = 32
"""Maximum number of viewers that may have the status page open at once. Each holds a connection."""

NAME_CHARS_MAX = 300
"""Maximum length of a term for the status page's message search.

No message id or caller's reference in the gateway's event log is longer.
"""

UNAUTHORIZED = (
    "this page needs its token as the password: `rmb-peer status --token` or `rmb-relay status --token` prints it, "
    "unless it is in a --status-token-file"
)

_EVENTS = "text/event-stream"
_FILES = {"page.css": "text/css", "page.js": "text/javascript"}
_HEADERS = {
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-store",
}


class SourceUnavailable(Exception):
    """A search or retry from the status page cannot be carried out now; the message gives the reason."""


@dataclass(frozen=True, slots=True)
class Source:
    """The callbacks through which a program supplies the content of its status page.

    Attributes:
        view: returns the current content, without the charts.
        numbers: returns the current values for the charts.
        series: the chart definitions.
        find: returns the answer to a search as JSON, or raises `SourceUnavailable`; `None` disables search.
        retry: handles a table cell's "retry now" button: retries the named item immediately and returns whether it was
            waiting, or raises `SourceUnavailable`.
        sites: returns the sites that match a filter, given as the untrusted parameters of a query.
        messages: like `find`, for the one-way messages that match such a filter. An invalid one raises `BadRequest`.
    """

    view: Callable[[], Awaitable[View]]
    numbers: Callable[[], Awaitable[Mapping[str, float]]]
    series: tuple[Series, ...]
    find: Callable[[str], Awaitable[dict[str, Any]]] | None = None
    retry: Callable[[str], Awaitable[bool]] | None = None
    sites: Callable[[Mapping[str, str]], Awaitable[Table]] | None = None
    messages: Callable[[Mapping[str, str]], Awaitable[dict[str, Any]]] | None = None


class StatusPage:
    """The HTTP handlers of one program's status page."""

    def __init__(self, source: Source, access: Access, *, selection: Selection | None = None) -> None:
        """Create the page; `add_to` registers it.

        Args:
            source: supplies the content.
            access: the access policy.
            selection: completes the commands that the page offers.
        """
        self._source = source
        self._access = access
        self._selection = selection
        self._history = History(source.series)
        self._viewers = 0
        self._view_lock = asyncio.Lock()
        self._last: tuple[float, bytes] | None = None
        self._stopping = asyncio.Event()

    def add_to(self, app: web.Application) -> None:
        """Register the page's routes, and sample chart values while the application runs."""
        app.router.add_get("/", self._guarded(self._page))
        app.router.add_get("/page/events", self._guarded(self._events))
        app.router.add_get("/page/where", self._guarded(self._where))
        app.router.add_get("/page/sites", self._guarded(self._sites))
        app.router.add_get("/page/messages", self._guarded(self._messages))
        app.router.add_post("/page/retry", self._guarded(self._retry))
        app.router.add_get("/page/{file}", self._guarded(self._file))
        app.cleanup_ctx.append(self._run_sampler)
        app.on_shutdown.append(self._stop)

    def _guarded(
        self, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
        async def answer(request: web.Request) -> web.StreamResponse:
            if await self._access.admits(request.headers):
                return await handler(request)
            if hdrs.AUTHORIZATION in request.headers and request.headers.get(hdrs.ACCEPT) == _EVENTS:
                return web.Response(status=401, text=UNAUTHORIZED)  # a prompt would keep the old page open behind it
            challenge = {hdrs.WWW_AUTHENTICATE: 'Basic realm="status: any name, and the token", charset="UTF-8"'}
            return web.Response(status=401, text=UNAUTHORIZED, headers=challenge)

        return answer

    async def _page(self, request: web.Request) -> web.StreamResponse:
        return _file_response("page.html", "text/html")

    async def _file(self, request: web.Request) -> web.StreamResponse:
        name = request.match_info["file"]
        return _file_response(name, _FILES[name]) if name in _FILES else web.Response(status=404, text="page not found")

    async def _where(self, request: web.Request) -> web.StreamResponse:
        name = request.query.get("name", "").strip()
        if self._source.find is None or not 0 < len(name) <= NAME_CHARS_MAX:
            return web.Response(status=400, text="this cannot be searched for", headers=_HEADERS)
        return await _json_response(self._source.find(name))

    async def _sites(self, request: web.Request) -> web.StreamResponse:
        if self._source.sites is None:
            return web.Response(status=404, text="page not found")
        return await _json_response(self._source.sites(request.query))

    async def _messages(self, request: web.Request) -> web.StreamResponse:
        if self._source.messages is None:
            return web.Response(status=404, text="page not found")
        return await _json_response(self._source.messages(request.query))

    async def _retry(self, request: web.Request) -> web.StreamResponse:
        if not is_from_the_page(request.headers):
            return web.Response(status=403, text="only the status page itself may request this", headers=_HEADERS)
        try:
            if self._source.retry is None or not await self._source.retry(request.query.get("name", "")):
                return web.Response(status=409, text="nothing waits for it any more", headers=_HEADERS)
        except SourceUnavailable as error:
            return web.Response(status=503, text=str(error), headers=_HEADERS)
        return web.Response(status=204, headers=_HEADERS)

    async def _events(self, request: web.Request) -> web.StreamResponse:
        """Stream the status page's content to a browser as server-sent events, while its token is valid."""
        if self._viewers >= VIEWERS_MAX:
            return web.Response(status=503, text=f"{VIEWERS_MAX} pages are open already", headers={"Retry-After": "10"})
        response = web.StreamResponse(headers={**_HEADERS, hdrs.CONTENT_TYPE: _EVENTS})
        self._viewers += 1
        try:
            await response.prepare(request)
            sent = b""
            while not self._stopping.is_set():
                view = await self._view_json()
                if not await self._access.admits(request.headers):
                    await response.write(b"event: denied\ndata\n\n")
                    break
                await response.write(b"event: unchanged\ndata\n\n" if view == sent else b"data: " + view + b"\n\n")
                sent = view
                await is_set_within(self._stopping, LOOK_S)
        except ConnectionError:
            pass  # the page was closed
        finally:
            self._viewers -= 1
        return response

    async def _view_json(self) -> bytes:
        """Return the status page's current content as JSON, shared by all viewers.

        It is cached for half of the update interval `LOOK_S`.
        """
        async with self._view_lock:
            now_s = time.monotonic()
            if self._last is None or now_s - self._last[0] >= LOOK_S / 2:
                view = replace(await self._source.view(), charts=self._history.charts())
                if self._selection:
                    view = view.with_selection(self._selection)
                self._last = time.monotonic(), orjson.dumps(view.judged())
            return self._last[1]

    async def _run_sampler(self, app: web.Application) -> AsyncIterator[None]:
        sampler = asyncio.create_task(self._sample_forever())
        yield
        await end_tasks([sampler])

    async def _sample_forever(self) -> None:
        while True:
            self._history.add(time.monotonic(), await self._source.numbers())
            await asyncio.sleep(STEP_S)

    async def _stop(self, app: web.Application) -> None:
        self._stopping.set()


async def _json_response(result: Awaitable[object]) -> web.Response:
    try:
        body = orjson.dumps(await result, default=str)
    except (BadRequest, SourceUnavailable) as error:
        return web.Response(status=400 if isinstance(error, BadRequest) else 503, text=str(error), headers=_HEADERS)
    return web.Response(body=body, content_type="application/json", headers=_HEADERS)


def _file_response(name: str, content_type: str) -> web.Response:
    text = files(__package__).joinpath(name).read_text(encoding="utf-8")
    return web.Response(text=text, content_type=content_type, headers=_HEADERS)
