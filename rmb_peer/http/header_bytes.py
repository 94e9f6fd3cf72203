"""Lets aiohttp send header values that are not UTF-8 (RFC 9110, 5.5). It has no option for that."""

from collections.abc import Iterable
from typing import Any

from aiohttp import http_writer

from rmb_peer.http.internals import has_private
from rmb_peer.http.messages import as_latin1

_AS_UTF8: Any = getattr(http_writer, "_serialize_headers", None)


class _Received(str):
    """A value whose surrogate escapes are written as their bytes."""


def keep_header_bytes() -> None:
    """Make `as_received` work. This affects the whole process, but no message without such a value."""
    if has_private(http_writer, "_serialize_headers"):
        http_writer._serialize_headers = _serialize


def as_received(headers: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return headers for aiohttp. If it cannot write their bytes, they are converted from Latin-1 to UTF-8."""
    return [(name, value if value.isascii() else _marked(value)) for name, value in headers]


def _marked(value: str) -> str:
    try:
        value.encode()
    except UnicodeEncodeError:
        return as_latin1(value) if _AS_UTF8 is None else _Received(value)
    return value


def _serialize(status_line: str, headers: Any) -> bytes:
    """aiohttp still checks every line, because only characters above ASCII are replaced."""
    if _Received not in map(type, headers.values()):
        return bytes(_AS_UTF8(status_line, headers))
    widened = type(headers)([(as_latin1(name), as_latin1(value)) for name, value in headers.items()])
    return bytes(_AS_UTF8(as_latin1(status_line), widened)).decode().encode("latin-1")
