"""Creation of HTTP sessions to a registry, through the proxy configured in the environment."""

import socket
import ssl
import sys
from typing import NamedTuple
from urllib.parse import urlsplit

import aiohttp
from aiohappyeyeballs import AddrInfoType

from rmb_peer.runtime.extras import needs_extra
from rmb_peer.runtime.network.authorities import http_tls
from rmb_peer.runtime.network.proxies import Proxy, ProxyFailed, proxy_for
from rmb_peer.runtime.network.relay_trust import current_trust

CONNECTIONS_MAX = 100
"""Maximum number of concurrent connections to one server; further requests wait."""

UNACKNOWLEDGED_MS_MAX = 5000
"""Milliseconds after which the kernel closes a connection whose sent data is not acknowledged (`TCP_USER_TIMEOUT`).

A pooled connection breaks silently when this site's address changes. A read is then repeated on a new connection, well
before its own timeout.
"""

_ACCEPT = {"Accept": "application/json", "Accept-Encoding": "identity"}


class Session(NamedTuple):
    """An HTTP connection pool to one server, with its proxy details.

    Attributes:
        client: the aiohttp session.
        failures: the exceptions that it raises when there is no response.
        proxy_headers: the value to pass as `proxy_headers` with each request.
    """

    client: aiohttp.ClientSession
    failures: tuple[type[Exception], ...]
    proxy_headers: dict[str, str] | None


def open_session(url: str, *, terse: bool = False) -> Session:
    """Create an HTTP session for the server of `url`. Call it in the event loop that will use the session.

    A `terse` session sends no `Accept` headers, which a relay does not read.

    Raises:
        ProxyFailed: the proxy cannot be used.
        PinMismatch: the address is pinned, but `url` has no TLS.
    """
    host, port, secure = _server_of(url)
    proxy = proxy_for(host, port, secure=secure)
    tls = current_trust().tls_for(host, port, secure=secure, proxy=proxy) or http_tls()
    failures: tuple[type[Exception], ...] = (aiohttp.ClientError, OSError, UnicodeError)
    # UnicodeError: an invalid host name.
    connector = None
    if proxy is not None and proxy.is_socks:
        connector, more = _socks(proxy, tls)
        failures += more
        proxy = None
    if proxy is not None and proxy.address.startswith("https:") and sys.version_info < (3, 11, 8):
        failures += (AttributeError,)  # how Python 3.11.2, for one, reports a failed handshake inside another TLS
    # Keep the login out of the proxy's URL, which aiohttp includes in its errors.
    login: dict[str, str] = {"Proxy-Authorization": proxy.login} if proxy and proxy.login else {}
    client = aiohttp.ClientSession(
        connector=connector or aiohttp.TCPConnector(limit=CONNECTIONS_MAX, socket_factory=new_socket, ssl=tls),
        proxy=proxy.address if proxy else None,
        cookie_jar=aiohttp.DummyCookieJar(),
        headers={**({} if terse else _ACCEPT), "User-Agent": "rmb-peer", **({} if secure else login)},
        skip_auto_headers=_ACCEPT if terse else None,
    )
    return Session(client, failures, login if secure and login else None)


def failed_at_proxy(error: BaseException, url: str) -> bool:
    """Return whether a request to `url` failed with `error` in the TLS handshake with its proxy."""
    if not isinstance(error, aiohttp.ClientSSLError):
        return False
    host, port, secure = _server_of(url)
    proxy = proxy_for(host, port, secure=secure)
    return proxy is not None and (error.host, error.port) == (proxy.host, proxy.port)


def _server_of(url: str) -> tuple[str, int, bool]:
    """Return the host and the port of `url`, and whether it has TLS."""
    parts = urlsplit(url)
    secure = parts.scheme == "https"
    return parts.hostname or "", parts.port or (443 if secure else 80), secure


def new_socket(address: AddrInfoType) -> socket.socket:
    """Create a TCP socket with the timeout `UNACKNOWLEDGED_MS_MAX`."""
    tcp = socket.socket(*address[:3])
    if sys.platform == "linux":
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS_MAX)
    return tcp


def _socks(proxy: Proxy, tls: ssl.SSLContext | bool) -> tuple[aiohttp.TCPConnector, tuple[type[Exception], ...]]:
    try:
        from aiohttp_socks import ProxyConnectionError, ProxyConnector, ProxyError, ProxyTimeoutError, ProxyType
    except ImportError:
        raise ProxyFailed(needs_extra("a SOCKS proxy", "socks")) from None
    connector = ProxyConnector(
        proxy.host,
        proxy.port,
        ProxyType.SOCKS4 if proxy.socks_version == 4 else ProxyType.SOCKS5,
        proxy.user,
        proxy.password,
        rdns=proxy.resolves_names,
        limit=CONNECTIONS_MAX,
        ssl=tls,
    )
    return connector, (ProxyConnectionError, ProxyError, ProxyTimeoutError)
