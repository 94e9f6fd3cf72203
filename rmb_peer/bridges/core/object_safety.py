"""Checks for object keys and metadata that a subscriber must not pass from a publisher to its S3 server.

They detect keys that could escape the target prefix, and invalid HTTP headers.
"""

import re
from collections.abc import Iterable

from rmb_peer.bridges.core.sidecars import PREFIX

_SEPARATOR = re.compile(r"[/\\]")  # some servers treat a backslash as a slash
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


def unsafe_key(prefix: str, key: str) -> str:
    """Return why an S3 object key from a publisher is unsafe to store under `prefix`, or an empty string if it is safe.

    A key is unsafe if a server or proxy that normalizes paths could store it outside `prefix`, or in `.rhio/`, which
    holds the bridge's own files.
    """
    if "\0" in key:
        return "its key contains a NUL character"
    if not {".", ".."}.isdisjoint(_SEPARATOR.split(prefix.rpartition("/")[2] + key)):
        return "its key has a path segment . or .."
    first = next(filter(None, _SEPARATOR.split(prefix + key)), None)
    if first is None:
        return "its key names the bucket itself"
    return f"keys below {PREFIX} belong to bridges" if f"{first}/" == PREFIX else ""


def unsafe_headers(headers: Iterable[tuple[str, str]]) -> str:
    """Return why object metadata is not valid in HTTP headers, or an empty string if it is valid."""
    if any(not _HEADER_NAME.fullmatch(name) or _CONTROL.search(value) for name, value in headers):
        return "its metadata is not valid in HTTP headers"
    return ""
