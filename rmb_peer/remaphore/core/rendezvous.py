"""Conversion of the `-u` argument, a name on which sender and receiver agree, to a message's uuid field.

The field (spec remaphore 3) is also called the rendezvous value. It is not an RFC 4122 UUID.
"""

import hashlib

UUID_BYTES_MAX = 12
"""Maximum bytes of a message's uuid field, the label by which a receiver selects messages (`-u NAME`).

Longer names are hashed to this length, and randomly generated values have exactly this length.
"""


def from_name(name: bytes) -> bytes:
    """Convert a non-empty name, given with `-u`, to the bytes of a message's uuid field.

    A name longer than `UUID_BYTES_MAX` is hashed to that length. Any other is returned unchanged, even if it looks like
    hex.
    """
    return name if len(name) <= UUID_BYTES_MAX else hashlib.sha256(name).digest()[:UUID_BYTES_MAX]
