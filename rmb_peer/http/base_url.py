"""The base URL of an offered HTTP service, and the rules that keep every request inside it. It does no I/O."""

import base64
import re
import unicodedata
from dataclasses import dataclass, field
from urllib.parse import quote, unquote_to_bytes, urlsplit

from rmb_peer.http.messages import (
    SOURCE_HEADER,
    SOURCE_NAME_HEADER,
    BadHttpMessage,
    Headers,
    HttpRequest,
    normal_name,
    request_headers,
)
from rmb_peer.http.references import with_references

_DEFAULT_PORTS = {"http": 80, "https": 443}
_REJECTED_METHODS = ("CONNECT", "TRACE", "TRACK")  # a tunnel; the others would echo the credentials of the base URL
_TRUSTED_HEADER = re.compile(
    # host, path and scheme
    r"forwarded.*|proxy|x-forwarded.*|x-original-.*|x-rewrite-.*|x-host|x-http-(host-override|destinationurl)"
    r"|(x-)?(script-name|path-info|request-uri|unencoded-url)|x-override-url|x-(url-)?scheme|x-envoy-.*|x-accel-.*"
    r"|x-sendfile-type|x-middleware-subrequest|x-(invoke|matched)-path"
    # method
    r"|x-http-method(-override)?|x-method-override"
    # client address
    r"|(.*-)?(client|real|connecting|originating|remote|proxyuser)-?ip(v6)?|cf-pseudo-ipv4|x-appengine-user-.*"
    # user
    r"|(x-)?remote-(addr|host|user.*|groups?|name|email|extra-.*)|(.*-)?authenticated-user.*|x-auth-request-.*"
    r"|x-webauth-.*|x-authentik-.*|x-ms-client-principal.*|tailscale-user-.*|(x-)?ssl-client-.*|(x-)?client-cert.*"
)
"""Headers that servers accept from a reverse proxy in place of the real host, path, method, client address or user."""

_COPY_SOURCE_HEADER = re.compile(r"x-[a-z]+-copy-source|x-copy-from")
"""Headers with which object stores name the source of a copy. Their value starts at the server's root."""

_DECODINGS_MAX = 4
_UNICODE_ESCAPE = re.compile(rb"%u([0-9a-f]{4})", re.I)
_OVERLONG_UTF8 = re.compile(rb"[\xc0\xc1][\x80-\xbf]|\xe0[\x80-\x9f][\x80-\xbf]|\xf0[\x80-\x8f][\x80-\xbf]")
_ESCAPE_ROUTE = re.compile(r"^//|[\\\x00-\x1f\x7f]|/ *\.\.[. ]*(?:$|[/;?#])")


@dataclass(frozen=True, slots=True)
class BaseUrl:
    """A parsed base URL. `str` returns it without credentials.

    Attributes:
        origin: scheme, host and port.
        path: percent-encoded, without a trailing slash.
        authorization: the `Authorization` header for the URL's user and password, if it has them.
    """

    origin: str
    path: str
    authorization: str | None = field(default=None, repr=False)

    def __str__(self) -> str:
        return self.origin + self.path

    @classmethod
    def parse(cls, text: str) -> "BaseUrl":
        """Parse an `http://` or `https://` URL.

        Raises:
            ValueError: the URL cannot be used. The message does not quote it, because it may contain a password.
        """
        origin = _origin(text)
        if origin is None:
            raise ValueError("expected a URL such as http://localhost:8000 or https://stock.internal/api")
        parts = urlsplit(text)
        if "?" in text or "#" in text or "@" in parts.path:
            raise ValueError("a base URL has no query or fragment; percent-encode ?, #, / and @ in a password or path")
        path = quote(parts.path, safe="/%:!$&'()*+,;=").rstrip("/")
        if _may_escape(path):
            raise ValueError('the path of a base URL must not contain "..", a backslash or a leading "//"')
        if parts.username is None:
            return cls(origin, path)
        credentials = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
        return cls(origin, path, "Basic " + base64.b64encode(credentials).decode())

    def upstream_request(self, request: HttpRequest, twin: int, name: str | None) -> HttpRequest:
        """Return the request to send to the service for a caller's request. The target's bytes are not changed.

        Raises:
            BadHttpMessage: the request could reach something outside the base URL.
        """
        method = request.method.upper()
        if method in _REJECTED_METHODS:
            raise BadHttpMessage(f"the method {method} is not allowed")
        if _may_escape(request.target.partition("?")[0]):
            raise BadHttpMessage(
                'the path must not contain "..", a backslash, a control character or a leading "//", in any encoding'
            )
        own = {SOURCE_HEADER: str(twin), SOURCE_NAME_HEADER: name, "Authorization": self.authorization}
        carried = tuple(
            (key, value)
            for key, value in with_references(method, request_headers(request.headers), self._upstream_url)
            if not _TRUSTED_HEADER.fullmatch(normal_name(key))
            and not (self.authorization and key.lower() == "authorization")
        )
        for key, value in carried if self.path else ():
            if _COPY_SOURCE_HEADER.fullmatch(normal_name(key)):
                path = "/" + value.removeprefix("/")
                if not path.startswith(self.path + "/") or _may_escape(path):
                    raise BadHttpMessage("the source of the copy is outside the base URL")
        headers = (*carried, *((key, value) for key, value in own.items() if value))
        return HttpRequest(method, self.path + request.target, headers, request.body, client=request.client)

    def _upstream_url(self, reference: str) -> str:
        """Return the service's URL for a caller's target, or for a URL that is inside the base URL already."""
        target = self._target_of(reference) if _origin(reference) == self.origin else reference
        if not target.startswith("/") or _may_escape(target):
            raise BadHttpMessage(
                'Destination and If must name a path of this service, without ".." in any encoding; '
                "a URL in them needs a current proxy, and the host and port that the proxy gets in Host"
            )
        return f"{self}{target}"

    def with_relative_locations(self, headers: Headers) -> Headers:
        """Rewrite each `Location` inside the base URL to the target that a caller would use for it."""
        return tuple(
            (name, self._target_of(value) if name.lower() in ("location", "content-location") else value)
            for name, value in headers
        )

    def _target_of(self, location: str) -> str:
        rest = location
        if _origin(location) == self.origin:
            rest = re.sub(r"^[^/]*//[^/?#]*/?", "/", location)
        if not rest.startswith("/") or not re.match(re.escape(self.path) + r"($|[/?#])", rest):
            return location
        target = "/" + rest.removeprefix(self.path).removeprefix("/")
        return location if target.startswith(("//", "/\\")) else target  # a browser would read these as a host


def _origin(url: str) -> str | None:
    """Return the scheme, host and port of an HTTP URL in one spelling, or `None` for any other string."""
    try:
        parts = urlsplit(url)
        host, port = (parts.hostname or "").encode("idna").decode(), parts.port
    except ValueError:
        return None
    if parts.scheme not in _DEFAULT_PORTS or port == 0 or not re.fullmatch(r"[\w.:-]+", host):
        return None
    host = f"[{host}]" if ":" in host else host
    return f"{parts.scheme}://{host}" + ("" if port in (None, _DEFAULT_PORTS[parts.scheme]) else f":{port}")


def _may_escape(path: str) -> bool:
    """Return whether any server could resolve the path to a parent directory or another host.

    Servers differ: some decode twice, accept `%u002e` or overlong UTF-8, normalise Unicode, or ignore `;parameters`.
    """
    data = path.encode()
    for _ in range(_DECODINGS_MAX + 1):
        text = unicodedata.normalize("NFKC", data.decode(errors="replace"))
        if _OVERLONG_UTF8.search(data) or _ESCAPE_ROUTE.search(text):
            return True
        unescaped = _UNICODE_ESCAPE.sub(lambda found: chr(int(found[1], 16)).encode(errors="replace"), text.encode())
        decoded = unquote_to_bytes(unescaped)
        if decoded == data:
            return False
        data = decoded
    return True
