"""CORS support for the relay's public HTTP endpoints: its self-description under `/.well-known/`, and the registry.

Access to them never depends on credentials that a browser adds automatically, so any origin is allowed.
"""

from aiohttp import hdrs, web

from rmb_peer.registry.urls import REGISTRY_PATH

WELL_KNOWN_PATH = "/.well-known/rmb"
PREFLIGHT_S = 24 * 3600
"""How long a browser may cache a preflight response; most apply a lower limit of their own."""


def allow_pages(request: web.BaseRequest, response: web.StreamResponse) -> None:
    """Add CORS headers that allow any origin, if the request is for a public endpoint.

    A gateway's background poll of the registry gets none, because they would be a twentieth of its idle traffic.
    """
    if _is_open(request) and (hdrs.ORIGIN in request.headers or "background" not in request.query):
        response.headers[hdrs.ACCESS_CONTROL_ALLOW_ORIGIN] = "*"
        response.headers[hdrs.ACCESS_CONTROL_EXPOSE_HEADERS] = "*"


def answer_preflight(request: web.BaseRequest) -> web.Response | None:
    """Return the response to a CORS preflight request for a public endpoint, or `None` for any other request."""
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
