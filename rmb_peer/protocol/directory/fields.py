"""What the facts of a directory have in common. The readers raise `ValueError` or `TypeError` for a wrong value."""

from typing import Any

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.signatures import ACCOUNT_BYTES

COMMON = "all"
"""The channel that every member follows: the primary, the relays, suspensions, removals and partners."""


def read_id(value: Any) -> int:
    """Return a twin id."""
    if type(value) is not int or not 1 <= value <= TWIN_ID_MAX:
        raise ValueError("not a twin id")
    return value


def read_key(value: Any) -> bytes:
    """Decode a public key from hex."""
    if len(key := bytes.fromhex(value)) != ACCOUNT_BYTES:
        raise ValueError("not a key")
    return key


def read_hash(value: str) -> str:
    """Return a hash in lower-case hex, or an empty string."""
    return read_key(value).hex() if value else ""
