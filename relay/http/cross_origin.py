"""Lets pages in browsers use what everybody may use without signing in: what the relay offers, and its registry.

Nothing that a browser adds by itself decides there who may do what, so it does not matter which page asks.
"""

from aiohttp import hdrs, web

from rmb_peer.registry.urls import REGISTRY_PATH

WELL_KNOWN_PATH = "/.well-known/rmb"
PREFLIGHT_S = 24 * 3600
"""How long a browser may remember the answer; most have a lower limit of their own."""


def allow_pages(request: web.BaseRequest, response: web.StreamResponse) -> None:
    """Let any page read this answer, if it is about something that is open to everybody."""
    if _is_open(request):
        response.headers[hdrs.ACCESS_CONTROL_ALLOW_ORIGIN] = "*"
        response.headers[hdrs.ACCESS_CONTROL_EXPOSE_HEADERS] = "*"


def answer_preflight(request: web.BaseRequest) -> web.Response | None:
    """What a browser asks before a page may send JSON; `None` for any other request."""
    if request.method != hdrs.METH_OPTIONS or not _is_open(request):
        return None
    if hdrs.ACCESS_CONTROL_REQUEST_METHOD not in request.headers:
        return None
    return web.Response(
        status=204,
        headers={
            hdrs.ACCESS_CONTROL_ALLOW_METHODS: "GET, HEAD, POST, PUT",
            hdrs.ACCESS_CONTROL_ALLOW_HEADERS: "*, Authorization",
            hdrs.ACCESS_CONTROL_MAX_AGE: str(PREFLIGHT_S),
        },
    )


def _is_open(request: web.BaseRequest) -> bool:
    return request.path == WELL_KNOWN_PATH or request.path.startswith(f"{REGISTRY_PATH}/")
