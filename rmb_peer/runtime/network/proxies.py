"""Proxy selection from the usual variables: `http_proxy`, `https_proxy`, `socks_proxy`, `no_proxy`.

Relay and registry connections both use this module, so that they take the same route.
"""

from base64 import b64encode
from dataclasses import dataclass, field
from typing import Self
from urllib.parse import quote, unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

_PORTS = {"http": 80, "https": 443, "socks4": 1080, "socks4a": 1080, "socks5": 1080, "socks5h": 1080}
_LOOPBACK = frozenset({"localhost", "127.0.0.1", "::1"})
"""Hosts that are never proxied: a remote proxy cannot reach this machine's loopback interface."""

TUNNEL_CLOSED = "the proxy opened a tunnel, which was closed at once"


class ProxyFailed(OSError):
    """The proxy setting is invalid, or the proxy did not establish the connection."""


@dataclass(frozen=True, slots=True)
class Proxy:
    """An HTTP or SOCKS proxy.

    Attributes:
        scheme: `http`, `https`, or a SOCKS variant.
        host, port: the proxy's address.
        user, password: the proxy's credentials; both None if it needs none.
    """

    scheme: str
    host: str
    port: int
    user: str | None = None
    password: str | None = field(default=None, repr=False)

    @classmethod
    def parse(cls, url: str) -> Self:
        """Parse a proxy URL; the scheme defaults to `http`.

        Raises:
            ProxyFailed: the URL is invalid. The message omits it, since it may contain a password.
        """
        expected = ProxyFailed(
            "invalid proxy in the environment: expected a URL such as http://HOST:PORT or socks5h://HOST:PORT"
        )
        try:
            parts = urlsplit(url if "://" in url else f"http://{url}")
            port = parts.port
        except ValueError:
            raise expected from None
        scheme = "socks5" if parts.scheme == "socks" else parts.scheme  # the spelling in desktop proxy settings
        if scheme not in _PORTS or not parts.hostname:
            raise expected
        login = (None, None) if parts.username is None else (unquote(parts.username), unquote(parts.password or ""))
        return cls(scheme, parts.hostname, port or _PORTS[scheme], *login)

    @property
    def address(self) -> str:
        """The proxy's URL without credentials."""
        return f"{self.scheme}://{f'[{self.host}]' if ':' in self.host else self.host}:{self.port}"

    @property
    def url(self) -> str:
        """The proxy's full URL, including the password."""
        if self.user is None:
            return self.address
        login = f"{quote(self.user, safe='')}:{quote(self.password or '', safe='')}"
        return self.address.replace("://", f"://{login}@", 1)

    @property
    def login(self) -> str | None:
        """The `Proxy-Authorization` header value (RFC 7617), or None without credentials."""
        if self.user is None:
            return None
        pair = f"{self.user}:{self.password or ''}"
        return f"Basic {b64encode(pair.encode()).decode()}"

    @property
    def is_socks(self) -> bool:
        """Whether this is a SOCKS proxy rather than an HTTP proxy."""
        return self.scheme.startswith("socks")

    @property
    def socks_version(self) -> int:
        """The SOCKS protocol version: 4 or 5."""
        return 4 if self.scheme.startswith("socks4") else 5

    @property
    def resolves_names(self) -> bool:
        """Whether the SOCKS proxy resolves host names itself (remote DNS)."""
        return self.scheme in ("socks4a", "socks5h")


def proxy_for(host: str, port: int, *, secure: bool) -> Proxy | None:
    """Return the proxy to use for a relay or registry, or None for a direct connection.

    Args:
        host, port: the destination.
        secure: whether the connection uses TLS.

    Raises:
        ProxyFailed: the proxy URL in the environment is invalid.
    """
    if host.lower() in _LOOPBACK or proxy_bypass(f"{host}:{port}"):
        return None
    proxies = getproxies()
    names = ("wss", "socks", "https") if secure else ("ws", "socks", "https", "http")
    return next((Proxy.parse(proxies[name]) for name in names if proxies.get(name)), None)
