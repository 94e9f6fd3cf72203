"""Conversion of the `-u` argument, a name on which sender and receiver agree, to a message's uuid field.

The field (spec remaphore 3) is also called the rendezvous value. It is not an RFC 4122 UUID.
"""

import hashlib

UUID_BYTES_MAX = 12
"""Maximum length of a message's uuid field. Longer `-u` names are hashed to this length, and random uuids have it."""


def from_name(name: bytes) -> bytes:
    """Convert a non-empty `-u` argument to uuid bytes, hashing it if it is too long. Idempotent; hex is not decoded."""
    return name if len(name) <= UUID_BYTES_MAX else hashlib.sha256(name).digest()[:UUID_BYTES_MAX]
