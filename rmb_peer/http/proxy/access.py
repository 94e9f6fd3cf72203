"""Decides which clients may use the proxy, which calls services with this site's identity. No I/O.

`headers` is always a case-insensitive mapping.
"""

import re
from collections.abc import Mapping

from rmb_peer.http.messages import Headers
from rmb_peer.http.proxy.errors import ProxyError
from rmb_peer.http.proxy.routes import Route, is_service_host
from rmb_peer.monitoring.status_page.access import forwarding_header, is_loopback_host, password_of, same_secret

TOKEN_HEADER = "X-Rmb-Token"  # noqa: S105 - the name of a header
"""Carries the proxy's token when `Authorization` is needed for the service."""

_BROWSER = re.compile(r"Mozilla/.*(Gecko|WebKit|Trident)")  # Qt programs send `Mozilla/5.0` without an engine
_NO_REFERRER = re.compile(r"no-referrer(?!-)", re.IGNORECASE)


def check_client(headers: Mapping[str, str], token: str | None) -> None:
    """Require the token if there is one, and otherwise a local host name, which defeats DNS rebinding.

    Raises:
        ProxyError: the client is rejected.
    """
    if token is not None:
        if not same_secret(headers.get(TOKEN_HEADER) or password_of(headers.get("Authorization", "")), token):
            raise ProxyError(
                401, f"Send the proxy's token as a bearer token, as the password of any user, or in {TOKEN_HEADER}."
            )
        return
    if name := forwarding_header(headers):
        raise ProxyError(403, f"The header {name} indicates a reverse proxy. Remove it, or start with --token-file.")
    host = headers.get("Host", "")
    if not (is_loopback_host(host) or is_service_host(host)):
        raise ProxyError(
            403, "Use localhost as the host name. For other names or a reverse proxy, start with --token-file."
        )


def without_token(headers: Headers, token: str | None) -> Headers:
    """Remove each `Authorization` header that holds the proxy's token."""
    if token is None:
        return headers
    return tuple(
        (name, value)
        for name, value in headers
        if name.lower() != "authorization" or not same_secret(password_of(value), token)
    )


def is_browser(headers: Mapping[str, str]) -> bool:
    """Return whether a browser sent the request. A page cannot remove these headers without sending `Origin`."""
    return "Sec-Fetch-Site" in headers or (
        "Accept-Language" in headers and _BROWSER.match(headers.get("User-Agent", "")) is not None
    )


def is_navigation(method: str, headers: Mapping[str, str]) -> bool:
    """Return whether a browser is opening a page, rather than loading a resource or submitting data."""
    if method != "GET" or not is_browser(headers):
        return False
    if "Sec-Fetch-Dest" in headers:
        return headers["Sec-Fetch-Dest"] == "document"
    return "Upgrade-Insecure-Requests" in headers


def with_own_referrer(request_headers: Mapping[str, str], headers: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Let a page send `Referer` to its own origin, if `check_origin` could not recognise its requests otherwise."""
    if "Sec-Fetch-Site" in request_headers or not is_browser(request_headers):
        return headers
    return [
        (name, _NO_REFERRER.sub("same-origin", value) if name.lower() == "referrer-policy" else value)
        for name, value in headers
    ]


def check_origin(method: str, headers: Mapping[str, str], route: Route) -> None:
    """Reject a request that a page of another origin caused, which includes every other service's page.

    Raises:
        ProxyError: the request is rejected.
    """
    if not _is_own(method, headers, route):
        raise ProxyError(
            403,
            "Another web page caused this request. To open the URL yourself, enter it in the address bar. "
            "For a program that sends an Origin of its own, start with --allow-origin.",
        )


def _is_own(method: str, headers: Mapping[str, str], route: Route) -> bool:
    origins = (f"http://{route.host}", f"https://{route.host}")
    origin = headers.get("Origin")
    fetch_site = headers.get("Sec-Fetch-Site")
    if fetch_site == "same-origin":
        return origin in (None, "null", *origins)  # "null" under `Referrer-Policy: no-referrer`
    if origin not in (None, *origins) or fetch_site not in (None, "none"):
        return False
    if fetch_site == "none" or origin is not None or not is_browser(headers):
        return True
    # Browsers send `Sec-Fetch-*` only to localhost and over HTTPS.
    if "Referer" in headers:
        return headers["Referer"].startswith(tuple(f"{own}{route.prefix}/" for own in origins))
    return is_navigation(method, headers)
