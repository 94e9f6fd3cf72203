"""Lets aiohttp send header values that are not UTF-8 (RFC 9110, 5.5). It has no option for that."""

from typing import Any

from aiohttp import http_writer

from rmb_peer.http.messages import as_latin1

_AS_UTF8 = http_writer._serialize_headers


def keep_header_bytes() -> None:
    """Write surrogate escapes as their bytes, in the whole process. All other headers are written as before."""
    http_writer._serialize_headers = _serialize


def _serialize(status_line: str, headers: Any) -> bytes:
    if all(map(str.isascii, headers.values())):
        return _AS_UTF8(status_line, headers)
    widened = type(headers)([(name, as_latin1(value)) for name, value in headers.items()])
    return _AS_UTF8(as_latin1(status_line), widened).decode().encode("latin-1")
