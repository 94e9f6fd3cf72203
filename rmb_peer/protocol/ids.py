"""Message identifiers derived from outbox entry ids, so that they are stable across restarts."""

import hashlib
from functools import lru_cache

ONCE_BYTES = 16

_VARIANTS = dict(zip("0123456789abcdef", "89ab" * 4, strict=True))


def request_uid(key: bytes, entry: str) -> str:
    """Derive the uid for the request in an outbox entry, formatted like other clients' UUIDs (version 4, RFC 9562).

    Args:
        key: the secret uid key kept in Redis, which makes uids unguessable and unique per gateway.
        entry: the outbox entry id.
    """
    hashed = _keyed(key, b"rmb uid").copy()
    hashed.update(entry.encode())
    digits = hashed.hexdigest()
    # Set version 4 and variant 1 (RFC 9562, 4 and 5.4) by hand: a `UUID` object costs twice as much as the hash.
    variant = _VARIANTS[digits[16]]
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:]}"


def once_id(key: bytes, entry: str, index: int) -> bytes:
    """Derive a message's 16-byte deduplication id, which stays the same when the message is re-signed and resent.

    Args:
        key: the secret uid key kept in Redis.
        entry: the outbox entry id.
        index: the message's position among those created from this entry.
    """
    hashed = _keyed(key, b"rmb once").copy()
    hashed.update(f"{entry}/{index}".encode())
    return hashed.digest()


@lru_cache(maxsize=8)
def _keyed(key: bytes, purpose: bytes) -> hashlib.blake2b:
    """Return a cached BLAKE2b hasher for deriving message ids from the secret `key`; `purpose` keeps different kinds of
    ids apart.

    Callers must copy the hasher before use, which is cheaper than creating a new hasher.
    """
    return hashlib.blake2b(key=key, digest_size=ONCE_BYTES, person=purpose)
