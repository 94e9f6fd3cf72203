"""The payload format of HTTP requests and responses, and the rules for headers. It does no I/O.

A payload is one line of JSON (the head), a line feed, and the raw body. In a streamed response only the first part has
a head; later parts are body bytes. The decoders validate everything that ends up in a request line or a header.

With `exact`, the bytes of a header value that are not UTF-8 become surrogate escapes, which the encoders accept.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

import orjson

from rmb_peer.protocol.names import HTTP_SCHEMA
from rmb_peer.streaming.core.limits import UID_CHARS_MAX

SCHEMA = HTTP_SCHEMA
PROTOCOL = "http"
"""The protocol in the request that opens a connection."""

OPTIONAL_PROTOCOL = "http-optional"
"""The same for a request that could also be sent as one message. A service that prefers this rejects it."""

WHOLE_PROTOCOL = "http-whole"
"""The same for a request whose body the proxy has buffered. The service collects it before it contacts the server."""

CONTINUE = 100
"""The status of a first part that only says that the head follows on the offered connection."""

UPGRADE = (("Connection", "Upgrade"), ("Upgrade", "websocket"))
SOURCE_HEADER = "X-Rmb-Source"
SOURCE_NAME_HEADER = "X-Rmb-Source-Name"

HEAD_BYTES_MAX = 64 * 1024
HEADERS_MAX = 120

Headers = tuple[tuple[str, str], ...]
"""Names and values in their original order. A name may repeat."""

_HOP_BY_HOP = frozenset({
    "connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection", "te", "trailer",
    "transfer-encoding", "upgrade", "http2-settings",
})  # fmt: skip
_SET_BY_SENDER = frozenset({"host", "content-length", "expect"})
_TOKEN = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_TARGET = re.compile(r"/[\x21\x22\x24-\x7e]*")  # visible ASCII without "#"
_HOST = re.compile(r"([a-z0-9._-]+|\[[0-9a-f:.]+\])(:[0-9]{1,5})?", re.I | re.ASCII)
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_ESCAPED = re.compile(r"[\udc80-\udcff]")
_NOT_ALPHANUMERIC = re.compile(r"[^a-z0-9]")


class BadHttpMessage(ValueError):
    """A payload that is not a valid HTTP request or response. The text quotes at most a header's name."""


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """An HTTP request. `target` is the path and query, percent-encoded as in a request line.

    Attributes:
        client: identifies the connection on which a proxy has received the request.
        host: the `Host` that the proxy has received.
        prefix: the part of the client's path that the proxy has removed.
        origin: the client's `Origin`, which the proxy has found to be its own.
        bare: the client's path ended with the prefix, so that the slash in `target` was added.
        offer: the id of a connection on which the caller accepts the response's body.
        late: the caller accepts the response's head there too, and interim responses on any connection.
        length: on a connection, the size of the body if it is known.
        upgrade: on a connection, the client asks for a WebSocket.
    """

    method: str
    target: str
    headers: Headers = ()
    body: bytes = b""
    client: str | None = field(default=None, kw_only=True)
    host: str | None = field(default=None, kw_only=True)
    prefix: str = field(default="", kw_only=True)
    origin: str | None = field(default=None, kw_only=True)
    bare: bool = field(default=False, kw_only=True)
    offer: str | None = field(default=None, kw_only=True)
    late: bool = field(default=False, kw_only=True)
    length: int | None = field(default=None, kw_only=True)
    upgrade: bool = field(default=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """An HTTP response, or the first part of a streamed one.

    Attributes:
        reason: the phrase after the status.
        connections: the service prefers a connection for large or slow request bodies.
        collects: the service accepts `WHOLE_PROTOCOL`.
        accepted: the request's uid, if the rest of the response follows on the offered connection.
        upgrade: the protocols that a response with status 426 demands.
    """

    status: int
    headers: Headers = ()
    body: bytes = b""
    reason: str | None = field(default=None, kw_only=True, compare=False)
    connections: bool = field(default=False, kw_only=True, compare=False)
    collects: bool = field(default=False, kw_only=True, compare=False)
    accepted: str | None = field(default=None, kw_only=True)
    upgrade: str | None = field(default=None, kw_only=True)


def encode_request(request: HttpRequest) -> bytes:
    """Return the payload for a request."""
    head: dict[str, object] = {"method": request.method, "target": request.target, **_header_fields(request.headers)}
    optional = ("client", "host", "prefix", "origin", "bare", "offer", "late")
    head |= {key: value for key in optional if (value := getattr(request, key))}
    if request.length is not None:
        head["length"] = request.length
    if request.upgrade:
        head["upgrade"] = "websocket"
    return orjson.dumps(head) + b"\n" + request.body


def encode_response(response: HttpResponse) -> bytes:
    """Return the payload for a response, or for its first part."""
    head: dict[str, object] = {"status": response.status, **_header_fields(response.headers)}
    optional = ("reason", "connections", "collects", "accepted", "upgrade")
    head |= {key: value for key in optional if (value := getattr(response, key))}
    return orjson.dumps(head) + b"\n" + response.body


def decode_request(payload: bytes, *, exact: bool = False) -> HttpRequest:
    """Parse a request. `headers` may be absent, and so may the line feed if there is no body.

    Raises:
        BadHttpMessage: the payload is malformed.
    """
    head, body = _split(payload)
    method = head.get("method")
    target = head.get("target")
    if not isinstance(method, str) or not _TOKEN.fullmatch(method):
        raise BadHttpMessage('`method` must be an HTTP method, such as "GET"')
    if not isinstance(target, str) or not _TARGET.fullmatch(target):
        raise BadHttpMessage('`target` must be a percent-encoded path that starts with "/", with an optional query')
    host = _optional_text(head, "host")
    if host is not None and not is_host(host):
        raise BadHttpMessage("`host` must be a host name or address, with an optional port")
    length = head.get("length")
    return HttpRequest(
        method, target, _headers(head, exact), body, client=_optional_text(head, "client"), host=host,
        prefix=_optional_text(head, "prefix") or "", origin=_optional_text(head, "origin"),
        bare=head.get("bare") is True, offer=_optional_text(head, "offer"), late=head.get("late") is True,
        length=length if type(length) is int and length >= 0 else None, upgrade=head.get("upgrade") == "websocket",
    )  # fmt: skip


def decode_response(
    payload: bytes, *, upgrade: bool = False, exact: bool = False, interim: bool = False
) -> HttpResponse:
    """Parse a response, or its first part. With `upgrade`, the status may be 101; with `interim`, another 1xx.

    Raises:
        BadHttpMessage: the payload is malformed.
    """
    head, body = _split(payload)
    status = head.get("status")
    if not isinstance(status, int) or not (upgrade if status == 101 else (100 if interim else 200) <= status <= 999):
        raise BadHttpMessage("`status` must be a final HTTP status, from 200 to 999")
    accepted = _optional_text(head, "accepted")
    return HttpResponse(
        status, _headers(head, exact), body, reason=_optional_text(head, "reason"),
        connections=head.get("connections") is True, collects=head.get("collects") is True,
        accepted=accepted if accepted and len(accepted) <= UID_CHARS_MAX else None,
        upgrade=_optional_text(head, "upgrade"),
    )  # fmt: skip


def is_interim(status: int) -> bool:
    """Return whether another head follows one with this status."""
    return status < 200 and status != 101


def is_host(text: str) -> bool:
    """Return whether `text` is a valid value for the header `Host`."""
    return _HOST.fullmatch(text) is not None


def read_headers(raw: Iterable[tuple[bytes, bytes]], *, exact: bool = False) -> Headers:
    """Decode headers as they were received. Without `exact`, a value that is not UTF-8 is read as Latin-1."""
    return tuple((name.decode("latin-1"), _text(value, exact)) for name, value in raw)


def as_latin1(value: str) -> str:
    """Return one character for each byte of a header value."""
    return value.encode(errors="surrogateescape").decode("latin-1")


def has_transfer_coding(values: Iterable[str]) -> bool:
    """Return whether the values of `Transfer-Encoding` name a coding that would remain on the body."""
    return bool(set(",".join(values).lower().replace(",", " ").split()) - {"chunked", "identity"})


def response_headers(headers: Headers) -> Headers:
    """Return the headers of a response that are carried: the end-to-end ones, except `X-Rmb-*`."""
    return _end_to_end(headers, _HOP_BY_HOP)


def request_headers(headers: Headers) -> Headers:
    """Return the headers of a request that are carried.

    These are the end-to-end ones, except `X-Rmb-*` and those that the last sender sets: `Host`, `Content-Length` and
    `Expect`.
    """
    return _end_to_end(headers, _HOP_BY_HOP | _SET_BY_SENDER)


def _end_to_end(headers: Headers, removed: frozenset[str]) -> Headers:
    """Remove the given headers, `X-Rmb-*`, and those that `Connection` lists (RFC 9110, 7.6.1)."""
    listed = (value.split(",") for name, value in headers if name.lower() == "connection")
    removed = removed.union(normal_name(name.strip()) for names in listed for name in names)
    return tuple(
        (name, value)
        for name, value in headers
        if (normal := normal_name(name)) not in removed and not normal.startswith("x-rmb-")
    )


def normal_name(name: str) -> str:
    """Return one spelling for all names that CGI, WSGI or PHP map to the same variable, such as `X_Rmb.Source`."""
    return _NOT_ALPHANUMERIC.sub("-", name.lower())


def _header_fields(headers: Headers) -> dict[str, object]:
    latin1 = [n for n, (_, value) in enumerate(headers) if not value.isascii() and _ESCAPED.search(value)]
    if not latin1:
        return {"headers": headers}
    pairs = [(name, as_latin1(value) if n in latin1 else value) for n, (name, value) in enumerate(headers)]
    return {"headers": pairs, "latin1": latin1}


def _text(value: bytes, exact: bool) -> str:
    try:
        return value.decode(errors="surrogateescape" if exact else "strict")
    except UnicodeDecodeError:
        return value.decode("latin-1")


def _split(payload: bytes) -> tuple[dict[str, Any], bytes]:
    line, _, body = payload.partition(b"\n")
    if len(line) > HEAD_BYTES_MAX:
        raise BadHttpMessage(f"the first line is longer than {HEAD_BYTES_MAX} bytes")
    try:
        head = orjson.loads(line)
    except orjson.JSONDecodeError:
        head = None
    if not isinstance(head, dict):
        raise BadHttpMessage("the first line must be a JSON object")
    return head, body


def _optional_text(head: dict[str, Any], key: str) -> str | None:
    value = head.get(key)
    return value if isinstance(value, str) and not _CONTROL.search(value) else None


def _headers(head: dict[str, Any], exact: bool) -> Headers:
    pairs = head.get("headers", [])
    if not isinstance(pairs, list) or len(pairs) > HEADERS_MAX:
        raise BadHttpMessage(f"`headers` must be a list of at most {HEADERS_MAX} pairs")
    for pair in pairs:
        match pair:
            case [str(name), str(value)] if _TOKEN.fullmatch(name) and not _CONTROL.search(value):
                pass
            case _:
                raise BadHttpMessage("each header must be a valid name and a value without control characters")
    try:
        for number in head.get("latin1", ()) if exact else ():
            pairs[number][1] = _text(pairs[number][1].encode("latin-1"), exact)
    except (TypeError, IndexError, UnicodeError):
        raise BadHttpMessage("`latin1` must list the positions of headers whose values are Latin-1") from None
    return tuple((name, value) for name, value in pairs)
