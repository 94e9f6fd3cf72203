"""Encoding of a bucket change: an object's latest version or its deletion, signed by the author (spec bridge 9).

| field | form |
|---|---|
| mark | `RO`, then the version, 1 |
| author | 32 bytes, ed25519 |
| incarnation, number, time, size | 8 bytes each, big endian |
| root | 32 bytes, BLAKE3 of the content; all zeros for a deleted object |
| network, bucket, key | length, then UTF-8 |
| headers | count; for each name and value: length, then UTF-8 |
"""

import struct
from typing import NamedTuple

from rmb_peer.bridges.core.canonical import Reader, field
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.records import AUTHOR_BYTES
from rmb_peer.protocol.leb128 import unsigned

MARK = b"RO\x01"
ROOT_BYTES = 32
GONE = bytes(ROOT_BYTES)
"""Root hash that marks a deleted object (a tombstone)."""

KEY_BYTES_MAX = 1024
"""Maximum length of an S3 object key."""

_NUMBERS = struct.Struct(">QQQQ")


class Change(NamedTuple):
    """An entry of a bucket's change feed: the latest version of one key, or its deletion.

    Attributes:
        network: the network name; changes of another network are rejected.
        author: the publisher's ed25519 public key.
        bucket: the publisher's bucket.
        incarnation_ns: when the numbering began; a publisher that loses its database starts a new numbering.
        number: sequence number of the change; only the latest change of each key is kept.
        modified_ns: when the object was stored.
        size: object size in bytes.
        root: BLAKE3 hash of the content, or `GONE`.
        key: the object key, unescaped.
        headers: content type and similar headers, and user metadata.
    """

    network: str
    author: bytes
    bucket: str
    incarnation_ns: int
    number: int
    modified_ns: int
    size: int
    root: bytes
    key: str
    headers: tuple[tuple[str, str], ...] = ()

    @property
    def is_gone(self) -> bool:
        """Whether the object was deleted."""
        return self.root == GONE


def encode(change: Change) -> bytes:
    """Return the canonical encoding of a change, which is signed and sent."""
    parts = [MARK, change.author]
    parts.append(_NUMBERS.pack(change.incarnation_ns, change.number, change.modified_ns, change.size))
    parts.append(change.root)
    parts += [field(text.encode()) for text in (change.network, change.bucket, change.key)]
    parts.append(unsigned(len(change.headers)))
    parts += [field(text.encode()) for header in change.headers for text in header]
    return b"".join(parts)


def decode(data: bytes) -> Change:
    """Decode a change from its canonical encoding.

    Raises:
        BadRecord: the data is not a canonically encoded change.
    """
    if not data.startswith(MARK):
        raise BadRecord("expected a bucket change of version 1")
    reader = Reader(data, len(MARK))
    author = reader.take(AUTHOR_BYTES)
    incarnation_ns, number, modified_ns, size = _NUMBERS.unpack(reader.take(_NUMBERS.size))
    root = reader.take(ROOT_BYTES)
    try:
        network, bucket, key = (reader.field().decode() for _ in range(3))
        headers = tuple((reader.field().decode(), reader.field().decode()) for _ in range(reader.number()))
    except UnicodeDecodeError as error:
        raise BadRecord(f"a change contains invalid UTF-8: {error}") from None
    if not key or len(key.encode()) > KEY_BYTES_MAX or reader.position != len(data):
        raise BadRecord("a change has an invalid key or trailing bytes")
    return Change(network, author, bucket, incarnation_ns, number, modified_ns, size, root, key, headers)
