"""The headers that contain URLs: WebDAV's in a request (RFC 4918, 10), redirects and links in a response. No I/O."""

import ipaddress
import re
from collections.abc import Callable

from rmb_peer.http.messages import BadHttpMessage, Headers

_CONDITIONS = r"\((?:not|[ \t]|<[^<>()\s]*>|\[[^\[\]<>]*\])*\)"
_IF_ITEM = re.compile(rf"{_CONDITIONS}|<([^<>\s]*)>", re.I)
_NO_URL = re.compile(r"[\w ,-]*")
_LINK = re.compile(r'<([^<>]*)>((?:"(?:\\.|[^"\\])*+"?|[^",<])*+)')
_REFRESH = re.compile(r"""([\d.]++[\s;,]++(?:url\s*=\s*)?+)(['"]?)(.+?)\2""", re.I)
_NUMERIC_HOST = re.compile(r"((0x[0-9a-f]*|[0-9]+)(\.|$))+")


def with_references(
    method: str, headers: Headers, translate: Callable[[str], str], *, skips: Callable[[str], bool] = lambda _: False
) -> Headers:
    """Replace each URL in `Destination` and `If` with the result of `translate`, unless `skips` that name.

    Raises:
        BadHttpMessage: an `If` header is malformed, so that a server might find other URLs in it.
    """
    result = []
    for name, value in headers:
        if skips(name):
            result.append((name, value))
        elif name.lower() == "destination" and (method in ("COPY", "MOVE") or not _NO_URL.fullmatch(value)):
            result.append((name, translate(value.strip())))
        elif name.lower() == "if" and "<" in value:
            if _IF_ITEM.sub("", value).strip():
                raise BadHttpMessage("the header If is malformed")
            result.append((name, _IF_ITEM.sub(lambda it: it[0] if it[1] is None else f"<{translate(it[1])}>", value)))
        else:
            result.append((name, value))
    return tuple(result)


def with_urls(name: str, value: str, translate: Callable[[str], str | None]) -> str | None:
    """Return a response header's value with each URL translated, or `None` if nothing is left of it.

    A URL for which `translate` returns `None` is removed.
    """
    match name.lower():
        case "location" | "content-location":
            return translate(value)
        case "refresh" if found := _REFRESH.fullmatch(value):
            url = translate(found[3])
            return None if url is None else f"{found[1]}{found[2]}{url}{found[2]}"
        case "link" if links := _LINK.findall(value):
            translated = [(translate(url), parameters) for url, parameters in links]
            if translated != links:
                return ", ".join(f"<{url}>{parameters}" for url, parameters in translated if url is not None) or None
    return value


def is_local_name(name: str) -> bool:
    """Return whether a client may take a lower-case host name, without brackets or port, for its own machine."""
    name = name.rstrip(".")
    try:
        address = ipaddress.ip_address(name)
    except ValueError:  # `127.1` and `0x7f000001` are addresses too
        return f".{name}".endswith(".localhost") or _NUMERIC_HOST.fullmatch(name) is not None
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified
