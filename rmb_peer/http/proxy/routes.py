"""The two forms of a proxy URL, and the header rules that keep services apart in each. No I/O.

In the *host form*, `http://COMMAND.SITE.localhost:PORT/PATH`, each service has an origin of its own, so browsers
separate their scripts and cookies. In the *path form*, `http://HOST:PORT/SITE/COMMAND/PATH`, all services share one
origin, so a browser gets only passive content and sends no credentials. A proxy for one service (`--to`) uses neither
form, and has the rules of the host form.

A host name cannot contain `@`, so the host form writes `warehouse@acme` as `warehouse_acme`. No site name has `_`.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from urllib.parse import quote, unquote, urljoin, urlsplit

from rmb_peer.http.messages import Headers, is_host, request_headers, response_headers
from rmb_peer.http.proxy.errors import ProxyError
from rmb_peer.http.references import is_local_name, with_urls
from rmb_peer.monitoring.status_page.access import is_loopback_host
from rmb_peer.protocol.errors import CommandRefused
from rmb_peer.protocol.names import BUILTIN_PREFIX, check_command
from rmb_peer.protocol.site_names import names_a_site
from rmb_peer.queues.codec.json_fields import U32_MAX

_USAGE = "Use /SITE/COMMAND/PATH, such as /lisbon/stock/articles/17, or the host name COMMAND.SITE.localhost."

_LABELS = re.compile(r"[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")
_PATH_FORM = re.compile(r"/([^/?]+)/([\w.~%:@+=-]+)(/|(?=\?)|$)(.*)", re.ASCII)
_OWN_URL = re.compile(r"(?:https?://([^/]+))?(/.*)", re.I)
_TWIN = re.compile(r"[1-9][0-9]{0,9}")
_DOT_SEGMENT = re.compile(r"/(\.|%2e){1,2}(/|$)", re.I)
_SCHEME_OR_HOST = re.compile(r"[a-z][a-z0-9+.-]*:|//", re.I)
_NOT_ASCII = re.compile(r"[^\x00-\x7f]+")

_BLANK = "[^!-~]"
"""What a client may take for white space. That depends on its language and encoding, so only visible ASCII is safe."""

_LOOSE_DOMAIN, _LOOSE_SCOPE = (
    re.compile(rf'((?:{_BLANK}|[,"])\$?(?:{names}){_BLANK}*)=', re.I) for names in ("domain", "domain|path")
)
"""Text within a cookie that lenient clients take for an attribute, although no semicolon precedes it."""

_HOST_COOKIE = "__host-"
_ALIAS = "__Secure-rmb-"
"""Starts the second name of a `__Host-` cookie in the path form. Strict clients accept the first only with `Path=/`."""

_ABOUT_THE_SERVER = frozenset({"alt-svc", "strict-transport-security"})
_ABOUT_THE_ORIGIN = _ABOUT_THE_SERVER | {"clear-site-data", "nel", "refresh", "report-to", "service-worker-allowed"}
_PASSIVE = (
    ("Content-Security-Policy", "sandbox allow-downloads; default-src 'none'; style-src 'unsafe-inline'"),
    ("X-Content-Type-Options", "nosniff"),
)


@dataclass(frozen=True, slots=True)
class Route:
    """The service and the resource that a request addresses.

    Attributes:
        site: a site name or twin id.
        command: the service's command.
        target: the path and query that the service gets.
        host: the request's `Host`, in lower case.
        prefix: `/SITE/COMMAND` in the path form; empty in the host form.
        bare: no slash follows the prefix.
        is_fixed: the proxy offers only this service.
    """

    site: int | str
    command: str
    target: str
    host: str
    prefix: str = ""
    bare: bool = field(default=False, kw_only=True)
    is_fixed: bool = field(default=False, kw_only=True)

    @classmethod
    def parse(cls, host: str, target: str, *, to: tuple[int | str, str] | None = None) -> "Route":
        """Return the route for a request's `Host` and raw target. `to` is the site and command of every request.

        Raises:
            ProxyError: they do not address a service.
        """
        host = host.lower()
        if (absolute := _OWN_URL.fullmatch(target)) and (absolute[1] or "").lower() == host:  # RFC 9112, 3.2.2
            target = absolute[2]
        if not target.startswith("/"):
            raise ProxyError(400, f"This is not a forward proxy. {_USAGE}")
        if not is_host(host):
            raise ProxyError(400, "The Host header must be a host name or address in ASCII, with an optional port.")
        target = _NOT_ASCII.sub(lambda found: quote(found[0], errors="surrogateescape"), target)
        if to is not None:
            return cls(*to, target, host, is_fixed=True)
        if is_service_host(host):
            command, _, site = host.partition(":")[0].removesuffix(".localhost").rpartition(".")
            return cls(_site(site.replace("_", "@")), _command(command), target, host)
        if (found := _PATH_FORM.fullmatch(target)) is None:
            raise ProxyError(404, f"The URL names no service. {_USAGE}")
        site_text, command_text, slash, rest = found.groups()
        service = _site(unquote(site_text)), _command(unquote(command_text))
        return cls(*service, "/" + rest, host, f"/{site_text}/{command_text}", bare=not slash)

    def in_host_form(self) -> str | None:
        """Return the host form of a URL in path form; `None` if the client is remote or the command is no host name."""
        labels = f"{self.command}.{str(self.site).replace('@', '_')}"
        if not self.prefix or not is_loopback_host(self.host) or not _LABELS.fullmatch(labels):
            return None
        port = self.host.rpartition("]")[2].partition(":")[2]
        return f"http://{labels}.localhost{port and ':'}{port}{self.target}"

    def request_headers(self, headers: Headers, from_browser: bool) -> Headers:
        """Return the headers that the service gets.

        `Origin` is removed, because only `serve` knows the address that the service compares it with. A browser sends
        the cookies of all ports of a host and the passwords of a whole origin, so the path form removes those.
        """
        removed = ("origin", "cookie", "authorization", "referer") if from_browser and self.prefix else ("origin",)
        return tuple(
            (name, _without_aliases(value) if self.prefix and name.lower() == "cookie" else value)
            for name, value in request_headers(headers)
            if name.lower() not in removed
        )

    def target_of(self, reference: str) -> str:
        """Return the target for a URL or path that addresses this service through the proxy; any other unchanged."""
        found = _OWN_URL.fullmatch(reference)
        if found and (found[1] or self.host).lower() == self.host and found[2].startswith(f"{self.prefix}/"):
            return found[2].removeprefix(self.prefix)
        return reference

    def response_headers(self, headers: Headers, from_browser: bool) -> list[tuple[str, str]]:
        """Return the headers that the client gets, with cookies and redirects confined to this service.

        Raises:
            ProxyError: the response redirects to another service behind this proxy.
        """
        removed = _ABOUT_THE_ORIGIN if self.prefix else _ABOUT_THE_SERVER
        result = []
        for name, value in response_headers(headers):
            lower = name.lower()
            if lower == "set-cookie":
                if not (from_browser and self.prefix):
                    result.append((name, self._cookie(value)))
                    if self.prefix and value.lower().startswith(_HOST_COOKIE):
                        result.append((name, self._cookie(_ALIAS + value)))
            elif lower in ("location", "content-location"):
                result.append((name, self._location(value)))
            elif lower == "link" and self.prefix:
                result.append((name, with_urls(name, value, self._link) or value))
            elif lower not in removed and lower != "set-cookie2":
                result.append((name, value))
        return [*result, *_PASSIVE] if self.prefix else result

    def _cookie(self, value: str) -> str:
        pair, *attributes = value.split(";")
        loose = partial((_LOOSE_SCOPE if self.prefix else _LOOSE_DOMAIN).sub, r"\1%3D")
        kept = [loose(pair)]
        path = None
        for attribute in attributes:
            name, _, text = attribute.partition("=")
            name = re.sub(_BLANK, "", name).lower()
            text = text.strip()
            if self.prefix and name == "path":
                path = loose(text).replace('"', "%22") if text.startswith("/") else None
            elif name != "domain":
                kept.append(loose(f" {attribute}")[1:])
        if path is not None or self.bare:  # otherwise the client takes the directory of its request
            kept.append(f" Path={self.prefix}{'' if path in (None, '/') else path}")
        return ";".join(kept)

    def _link(self, url: str) -> str:
        with suppress(ProxyError):
            return self._location(url)
        return url

    def _location(self, value: str) -> str:
        """Return a URL for the client. Characters that clients interpret in different ways are percent-encoded."""
        value = value.strip().replace("\\", "%5C").replace("\t", "%09")
        with suppress(ValueError):
            if _SCHEME_OR_HOST.match(value):
                if not self._is_other_service(value):
                    return value
            elif not self.prefix:
                return value
            else:
                url = urljoin(f"http://service{self.target}", value)
                if not _DOT_SEGMENT.search(urlsplit(url).path):
                    return self.prefix + url.removeprefix("http://service")
        raise ProxyError(
            502, "The service redirects to an invalid URL or to another service behind this proxy, which is blocked."
        )

    def _is_other_service(self, url: str) -> bool:
        there = urlsplit(url)
        here = urlsplit(f"//{self.host}")
        if there.scheme not in ("", "http", "https"):
            return False
        if not there.hostname:  # clients read `http:/x` or `///x` as a path or as a host
            return True
        name = unquote(there.hostname).lower().rstrip(".")
        is_same_port = there.port in ((None, 80, 443) if here.port is None else (here.port,))
        is_same_machine = name == (here.hostname or "").rstrip(".") or is_local_name(name) or not name.isascii()
        if self.is_fixed or not (is_same_port and is_same_machine):
            return False
        if name != there.hostname:
            return True
        with suppress(ProxyError):
            other = Route.parse(there.netloc, there.path or "/")
            is_same = (other.site, other.command) == (self.site, self.command)
            return not is_same or bool(other.prefix and _DOT_SEGMENT.search(there.path))
        return True


def parse_service(text: str) -> tuple[int | str, str]:
    """Parse `SITE/COMMAND`.

    Raises:
        ValueError: the site or the command is invalid.
    """
    site, _, command = text.partition("/")
    try:
        return _site(site), _command(command)
    except ProxyError:
        raise ValueError("expected a site name or twin id, a slash and a command, such as lisbon/stock") from None


def is_service_host(host: str) -> bool:
    """Return whether a `Host` value is a name under `.localhost`, which never resolves to another machine."""
    return host.partition(":")[0].lower().endswith(".localhost")


def _without_aliases(cookies: str) -> str:
    if _ALIAS not in cookies:
        return cookies
    pairs = (pair.strip(" \t") for pair in cookies.split(";"))
    restored = (
        pair.removeprefix(_ALIAS) if pair[len(_ALIAS) :].lower().startswith(_HOST_COOKIE) else pair for pair in pairs
    )
    return "; ".join(dict.fromkeys(restored))


def _site(text: str) -> int | str:
    if _TWIN.fullmatch(text) and int(text) <= U32_MAX:
        return int(text)
    if not names_a_site(text):
        raise ProxyError(404, f"The site must be a name in lower case or a twin id. {_USAGE}")
    return text


def _command(text: str) -> str:
    with suppress(CommandRefused):
        check_command(text)
        if not text.startswith(BUILTIN_PREFIX):
            return text
    raise ProxyError(404, f"The command is missing, invalid or reserved. {_USAGE}")
