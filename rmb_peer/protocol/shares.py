"""Whose share of a quota a sender uses. A partner can create sites at will, so all of them use one share."""

import hashlib
from collections.abc import Callable

ShareOf = Callable[[int], int]
"""Returns the share of a twin. `share_of` itself is the one for a site without partners."""


def share_of(twin: int, name: str | None = None) -> int:
    """Return the key of a sender in a quota: its twin id, or one negative number for all names like `shop@acme`."""
    if name is None or "@" not in name:
        return twin
    return -1 - int.from_bytes(hashlib.blake2s(name.partition("@")[2].encode(), digest_size=7).digest())
