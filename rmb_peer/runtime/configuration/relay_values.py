"""Lenient parsing of relay addresses in settings: a URL is accepted where a host name is expected, and vice versa."""

import re
from collections.abc import Iterable
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import normalize_relay, relay_of_url
from rmb_peer.runtime.configuration.setting_values import plain

_WEBSOCKET = {"http": "ws", "https": "wss", "ws": "ws", "wss": "wss"}


def relay_name(text: str) -> str:
    """Return the canonical form of a relay's name (its host, possibly with a port), given that name or the relay's URL.

    See `normalize_relay`.

    Raises:
        BadRequest: `text` is neither a relay name nor a relay URL.
    """
    name = plain(text)
    scheme, separator, rest = name.partition("://")
    if separator and scheme.lower() in _WEBSOCKET and urlsplit(name).path in ("", "/"):
        return relay_of_url(f"{_WEBSOCKET[scheme.lower()]}://{rest}")
    return normalize_relay(name)


def relay_url(text: str) -> str:
    """Convert a relay's `https://` URL or domain name to its `wss://` URL.

    A domain name may end in `:443`, but not in another port. Any other input is returned unconverted. It is not
    validated here; `relay_of_url` accepts only WebSocket URLs.

    `http://` is not converted, because most servers redirect it to `https://` and a WebSocket does not follow
    redirects.
    """
    url = plain(text)
    if url.lower().startswith("https://"):
        return f"wss://{url[8:]}"
    if re.fullmatch(r"([\w-]+\.)+[a-zA-Z][\w-]*(:443)?", url, re.ASCII):
        return f"wss://{url}"
    return url


def distinct_relays(urls: Iterable[str]) -> tuple[str, ...]:
    """Return the relay URLs without alternative spellings of an earlier URL, such as one with a trailing slash.

    Two connections to one relay would keep replacing each other. Identical strings and invalid URLs are not removed, so
    that the caller can reject them.
    """
    kept: list[str] = []
    first_spelling: dict[tuple[str, ...], str] = {}
    for url in urls:
        try:
            parts = urlsplit(url)
            key: tuple[str, ...] = (parts.scheme, relay_of_url(url), parts.path.rstrip("/"), parts.query)
        except (BadRequest, ValueError):
            key = (url,)
        if first_spelling.setdefault(key, url) == url:
            kept.append(url)
    return tuple(kept)
