"""Encoding of a record: one stream message, signed by its author (spec bridge 2).

The signature covers the encoded bytes. The encoding is canonical, so a subscriber can rebuild it from the stored
subject, payload and headers, and forward the record with the author's signature.

| field | form |
|---|---|
| mark | `RB`, then the version, 1 |
| author | 32 bytes, ed25519 |
| incarnation, sequence, time | 8 bytes each, big endian: stream creation time, stream sequence, message timestamp |
| network, stream, subject | length, then UTF-8 |
| headers | count; for each name and value: length, then bytes |
| payload | the rest |

Lengths and counts are LEB128, times are nanoseconds since 1970.
"""

import struct
from typing import NamedTuple

from rmb_peer.bridges.core.canonical import Reader, field
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.headers import (
    BLOCK_BYTES_MAX,
    BadHeaders,
    Headers,
    for_target,
    of_origin,
    serialize,
    value_of,
)
from rmb_peer.bridges.core.signatures import Verifier
from rmb_peer.bridges.core.subjects import BadSubject, check_subject
from rmb_peer.protocol.leb128 import unsigned

MARK = b"RB\x01"
AUTHOR_BYTES = 32
_NUMBERS = struct.Struct(">QQQ")
_HEADERS_MAX = BLOCK_BYTES_MAX // len(b"a:\r\n")

PUBLIC_KEY = b"X-Rhio-PublicKey"
SIGNATURE = b"X-Rhio-Signature"
NETWORK = b"X-Rhio-Network"
ORIGIN = b"X-Rhio-Origin"
"""Header with a replicated message's origin: sequence, stream creation time, timestamp and stream name.

These fields are needed to rebuild the signed bytes from the stored message.
"""
SUBJECT = b"X-Rhio-Subject"
"""Name of the header that keeps a replicated message's original subject, if the subscription stores it under another
subject.
"""
MESSAGE_ID = b"Nats-Msg-Id"


class Record(NamedTuple):
    """One message of a source stream, with the origin fields that its author signs.

    Attributes:
        network: the network name; records of another network are rejected.
        author: the publisher's ed25519 public key.
        stream: name of the source stream.
        incarnation_ns: when that stream was created; a recreated stream restarts at sequence 1.
        sequence: the message's sequence in that stream.
        timestamp_ns: when the message was stored there.
        subject: the subject that the message was published to.
        headers: the original headers, in order.
        payload: the unchanged message body.
    """

    network: str
    author: bytes
    stream: str
    incarnation_ns: int
    sequence: int
    timestamp_ns: int
    subject: str
    headers: Headers
    payload: bytes

    @property
    def message_id(self) -> str:
        """The `Nats-Msg-Id` by which the target server deduplicates this message."""
        return f"{self.author.hex()}:{self.stream}:{self.incarnation_ns}:{self.sequence}"


def encode(record: Record) -> bytes:
    """Return the canonical encoding of a stream message, which is signed and sent."""
    parts = [MARK, record.author, _NUMBERS.pack(record.incarnation_ns, record.sequence, record.timestamp_ns)]
    parts += [field(text.encode()) for text in (record.network, record.stream, record.subject)]
    parts.append(unsigned(len(record.headers)))
    parts += [field(data) for header in record.headers for data in header]
    parts.append(record.payload)
    return b"".join(parts)


def decode(data: bytes) -> Record:
    """Decode a stream message. Check it with `why_unstorable` before using its subject or headers.

    Raises:
        BadRecord: the data is not in the canonical encoding.
    """
    if not data.startswith(MARK):
        raise BadRecord("expected a record of version 1")
    reader = Reader(data, len(MARK))
    author = reader.take(AUTHOR_BYTES)
    incarnation_ns, sequence, timestamp_ns = _NUMBERS.unpack(reader.take(_NUMBERS.size))
    try:
        network, stream, subject = (reader.field().decode() for _ in range(3))
    except UnicodeDecodeError as error:
        raise BadRecord(f"a record contains invalid UTF-8: {error}") from None
    count = reader.number()
    if count > _HEADERS_MAX:
        raise BadRecord(f"a record has {count} headers; a NATS message has at most {_HEADERS_MAX}")
    headers = tuple((reader.field(), reader.field()) for _ in range(count))
    return Record(
        network, author, stream, incarnation_ns, sequence, timestamp_ns, subject, headers, data[reader.position :]
    )


def headers_at_target(record: Record, signature: bytes, generation: int = 0, *, is_mapped: bool = False) -> Headers:
    """Return the NATS headers with which to store a replicated message: its original headers, plus headers for its
    origin, signature and deduplication id.

    `generation` is a counter that keeps the id unique when sequences are reused after a restore or a rewind. With
    `is_mapped`, the message is stored under another subject, so a further header keeps the original subject.
    """
    message_id = f"{record.message_id}:{generation}" if generation else record.message_id
    origin = f"{record.sequence} {record.incarnation_ns} {record.timestamp_ns} {record.stream}"
    return (
        (PUBLIC_KEY, record.author.hex().encode()),
        (SIGNATURE, signature.hex().encode()),
        (NETWORK, record.network.encode()),
        (ORIGIN, origin.encode()),
        (MESSAGE_ID, message_id.encode()),
        *([(SUBJECT, record.subject.encode())] if is_mapped else ()),
        *for_target(record.headers),
    )


def why_unstorable(record: Record, signature: bytes, target_subject: str | None = None) -> str | None:
    """Return why a replicated message cannot be published to NATS, or `None` if it can.

    The reason is an invalid subject, or headers that are invalid or too large for JetStream. `target_subject` is the
    subject to store the message under, if that differs from the original.
    """
    try:
        check_subject(record.subject)
        is_mapped = check_subject(target_subject or record.subject) != record.subject
        size_bytes = len(serialize(headers_at_target(record, signature, is_mapped=is_mapped))) if record.headers else 0
    except BadSubject as error:
        return f"invalid subject: {error}"
    except BadHeaders:
        return "a header has an invalid name or contains a line break"
    if size_bytes > BLOCK_BYTES_MAX:
        return f"its headers need {size_bytes} bytes, and JetStream accepts at most {BLOCK_BYTES_MAX}"
    return None


def came_from_elsewhere(headers: Headers) -> bool:
    """Return whether a message has the key or signature header that a bridge adds to replicated messages.

    That is no proof of its origin, because a program may have copied the headers (spec bridge 3).
    """
    return any(name in (PUBLIC_KEY, SIGNATURE) for name, _ in headers)


def is_signed(record: Record, signature: bytes, verifier: Verifier) -> bool:
    """Return whether `signature` is the publisher's valid signature of the message `record`.

    This is for messages that `from_stored` rebuilt from their copies in a NATS stream.
    """
    try:
        verifier.check(encode(record), signature)
    except (BadRecord, struct.error, UnicodeError):
        return False
    return True


def from_stored(subject: str, headers: Headers, payload: bytes) -> tuple[Record, bytes] | None:
    """Rebuild the author's original message and signature from a replicated NATS message.

    Return `None` if it lacks valid bridge headers. The caller must verify the signature before trusting the result.
    """
    author, signature, origin = (value_of(headers, name) for name in (PUBLIC_KEY, SIGNATURE, ORIGIN))
    if author is None or signature is None or origin is None:
        return None
    try:
        sequence, incarnation_ns, timestamp_ns, stream = origin.decode().split(" ", 3)
        record = Record(
            network=(value_of(headers, NETWORK) or b"").decode(),
            author=bytes.fromhex(author.decode()),
            stream=stream,
            incarnation_ns=int(incarnation_ns),
            sequence=int(sequence),
            timestamp_ns=int(timestamp_ns),
            subject=(value_of(headers, SUBJECT) or b"").decode() or subject,
            headers=of_origin(headers),
            payload=payload,
        )
        return record, bytes.fromhex(signature.decode())
    except ValueError:
        return None
