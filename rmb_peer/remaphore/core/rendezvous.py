"""The rendezvous value of `-u`, called uuid on the wire (spec remaphore 3). It is unrelated to RFC 4122."""

import hashlib

UUID_BYTES_MAX = 12
"""Maximum length of a uuid: longer names are hashed to it, and random values have it."""


def from_name(name: bytes) -> bytes:
    """Convert a non-empty `-u` argument to uuid bytes, hashing it if it is too long. Idempotent; hex is not decoded."""
    return name if len(name) <= UUID_BYTES_MAX else hashlib.sha256(name).digest()[:UUID_BYTES_MAX]
