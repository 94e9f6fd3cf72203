"""Identifiers of messages, derived from the outbox entry they were made from: the same again after a restart."""

import hashlib
from functools import lru_cache

ONCE_BYTES = 16

_VARIANTS = dict(zip("0123456789abcdef", "89ab" * 4, strict=True))


def request_uid(key: bytes, entry: str) -> str:
    """The uid of the request in an outbox entry, in the form of a random UUID (version 4, RFC 9562) as others use.

    Args:
        key: the store's uid key, so that uids of two gateways differ and cannot be guessed.
        entry: outbox id.
    """
    hashed = _keyed(key, b"rmb uid").copy()
    hashed.update(entry.encode())
    digits = hashed.hexdigest()
    # By hand: making a `UUID` for this costs twice the hash. Version 4 and variant 1 (RFC 9562, 4 and 5.4).
    variant = _VARIANTS[digits[16]]
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:]}"


def once_id(key: bytes, entry: str, index: int) -> bytes:
    """The 16 bytes by which a receiver recognises a message that had to be signed and sent anew.

    Args:
        key: the store's uid key.
        entry: outbox id.
        index: position among the messages made from this entry.
    """
    hashed = _keyed(key, b"rmb once").copy()
    hashed.update(f"{entry}/{index}".encode())
    return hashed.digest()


@lru_cache(maxsize=8)
def _keyed(key: bytes, purpose: bytes) -> hashlib.blake2b:
    """To be copied, which costs less than to set one up."""
    return hashlib.blake2b(key=key, digest_size=ONCE_BYTES, person=purpose)
