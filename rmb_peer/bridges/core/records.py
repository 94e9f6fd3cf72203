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
from base64 import urlsafe_b64encode
from binascii import hexlify
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

from rmb_peer.bridges.core.canonical import Reader, field
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.headers import (
    BLOCK_BYTES_MAX,
    BadHeaders,
    Header,
    Headers,
    for_target,
    of_origin,
    serialize,
    value_of,
)
from rmb_peer.bridges.core.signatures import DIGEST_BYTES, Verifier, digest
from rmb_peer.bridges.core.subjects import BadSubject, check_subject
from rmb_peer.protocol.leb128 import unsigned

MARK = b"RB\x01"
AUTHOR_BYTES = 32
_NUMBERS = struct.Struct(">QQQ")
PLACE = struct.Struct(">QQ")
PLACE_AT = len(MARK) + AUTHOR_BYTES + 8
"""The binary layout of a message's sequence and timestamp, and their byte offset within an encoded record."""
_HEADERS_MAX = BLOCK_BYTES_MAX // len(b"a:\r\n")

RESPONSE_HEADER_BYTES_MAX = 1024 * 1024
"""Maximum size of the headers of a response's records, without the last record. A publisher stops before it."""

PUBLIC_KEY = b"X-Rhio-PublicKey"
SIGNATURE = b"X-Rhio-Signature"
DIGEST = b"X-Rhio-Digest"
"""Header with a hash of the message, which replaces the signature if the subscription has `signatures = "batch"`."""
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
_SHORT_ID_BYTES = 12


class Origin(NamedTuple):
    """The identity of a source stream, which is part of each of its signed messages.

    It consists of the network name, the author's public key, the stream's name and the stream's creation time.
    """

    network: str
    author: bytes
    stream: str
    incarnation_ns: int

    def message_id(self, sequence: str) -> str:
        """Return the `Nats-Msg-Id` of this stream's message with the given decimal sequence."""
        return f"{self.author.hex()}:{self.stream}:{self.incarnation_ns}:{sequence}"

    def around_place(self) -> tuple[bytes, bytes]:
        """Return the two parts of a record's encoding that are the same for all messages of this stream.

        The first part precedes the sequence and time. It holds the format marker, the author and the stream's creation
        time. The second part precedes the subject. It holds the names of the network and the stream.
        """
        before = MARK + self.author + struct.pack(">Q", self.incarnation_ns)
        return before, field(self.network.encode()) + field(self.stream.encode())

    def encode(self, messages: Iterable[tuple[int, int, str, Headers, bytes, int]]) -> list[bytes]:
        """Encode messages read from this stream as records, and return the bytes to sign for each.

        Each item of `messages` is a `StreamMessage`.
        """
        before, after = self.around_place()
        return [
            b"".join((before, PLACE.pack(sequence, time_ns), after, _subject_and_headers(subject, headers), payload))
            for sequence, time_ns, subject, headers, payload, _ in messages
        ]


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


def encode(record: Record) -> bytes:
    """Return the canonical encoding of a stream message, which is signed and sent."""
    return Origin(*record[:4]).encode([(*record[4:], 0)])[0]


def _subject_and_headers(subject: str, headers: Headers) -> bytes:
    if not headers:
        return field(subject.encode()) + b"\0"
    fields = [field(data) for header in headers for data in header]
    return b"".join([field(subject.encode()), unsigned(len(headers)), *fields])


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
    network = _text(reader.field())
    stream = _text(reader.field())
    content = decode_content(data, reader.position)
    return Record(network, author, stream, incarnation_ns, sequence, timestamp_ns, *content)


def decode_content(data: bytes, start: int = 0) -> tuple[str, Headers, bytes]:
    """Decode the last fields of a record, which begin at `start` in `data`: its subject, headers and payload.

    Raises:
        BadRecord: the data is not in the canonical encoding.
    """
    if start < len(data) and data[start] < 0x80 and (end := start + 1 + data[start]) < len(data) and not data[end]:
        return _text(data[start + 1 : end]), (), data[end + 1 :]  # the common case: a short subject, and no headers
    reader = Reader(data, start)
    subject = _text(reader.field())
    count = reader.number()
    if count > _HEADERS_MAX:
        raise BadRecord(f"a record has {count} headers; a NATS message has at most {_HEADERS_MAX}")
    headers = tuple((reader.field(), reader.field()) for _ in range(count))
    return subject, headers, data[reader.position :]


def with_few_headers(records: Iterable[Record]) -> list[Record]:
    """Collect the records of one response as they are decoded. A decoded header takes up to 40 times its size.

    Raises:
        BadRecord: their headers exceed `RESPONSE_HEADER_BYTES_MAX`.
    """
    collected = []
    size_bytes = 0
    for record in records:
        if size_bytes > RESPONSE_HEADER_BYTES_MAX:
            raise BadRecord(f"the records of a response have more than {RESPONSE_HEADER_BYTES_MAX} bytes of headers")
        collected.append(record)
        for name, value in record.headers:
            size_bytes += len(name) + len(value) + len(b": \r\n")
    return collected


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise BadRecord(f"a record contains invalid UTF-8: {error}") from None


def headers_at_target(record: Record, signature: bytes, generation: int = 0, *, is_mapped: bool = False) -> Headers:
    """Return the NATS headers with which to store a replicated message: its original headers, plus headers for its
    origin, signature and deduplication id.

    `signature` may be the message's digest instead.

    `generation` is a counter that keeps the id unique when sequences are reused after a restore or a rewind. With
    `is_mapped`, the message is stored under another subject, so a further header keeps the original subject.
    """
    proof = DIGEST if len(signature) == DIGEST_BYTES else SIGNATURE, hexlify(signature)
    return (
        *_own_headers(Origin(*record[:4]), str(record.sequence), str(record.timestamp_ns), proof, generation),
        *([(SUBJECT, record.subject.encode())] if is_mapped else ()),
        *for_target(record.headers),
    )


def block_at_target(
    record: Record, signature: bytes, generation: int = 0, *, is_mapped: bool = False, control: Headers = ()
) -> bytes:
    """Return the serialized NATS headers with which to store a replicated message.

    The headers in `control` come first. The message's original and replication headers follow; see `headers_at_target`.

    Raises:
        BadHeaders: a header is invalid.
    """
    if record.headers or control or is_mapped:
        return serialize(control + headers_at_target(record, signature, generation, is_mapped=is_mapped))
    head, to_origin, to_time, to_id, tail = _block_parts(record[:4], generation, len(signature) == DIGEST_BYTES)
    sequence = b"%d" % record.sequence
    time_ns = b"%d" % record.timestamp_ns
    return b"".join((head, hexlify(signature), to_origin, sequence, to_time, time_ns, to_id, sequence, tail))


def short_block(record: Record, generation: int, *, is_mapped: bool, control: Headers) -> bytes:
    """Return `block_at_target` for `headers = "short"`: no signature, no network, and a hash as the message id.

    These are the fewest headers by which earlier releases recognise a copy. They take a missing network for an empty
    one, so the digest covers that.
    """
    proof = digest(encode(record._replace(network="")))
    headers = tuple(
        (name, urlsafe_b64encode(digest(value)[:_SHORT_ID_BYTES]) if name == MESSAGE_ID else value)
        for name, value in headers_at_target(record, proof, generation, is_mapped=is_mapped)
        if name != NETWORK
    )
    return serialize(control + headers)


@lru_cache(maxsize=1024)
def _block_parts(origin: tuple[str, bytes, str, int], generation: int, is_digest: bool) -> list[bytes]:
    """Return the header block of a stream's plain messages, split where signature, sequence and time belong."""
    network, author, stream, incarnation_ns = origin
    escaped = Origin(network.replace("%", "%%"), author, stream.replace("%", "%%"), incarnation_ns)
    template = serialize(_own_headers(escaped, "%b", "%b", (DIGEST if is_digest else SIGNATURE, b"%b"), generation))
    gap = b"\xff"  # never part of UTF-8
    return (template % (gap, gap, gap, gap)).split(gap)


def _own_headers(origin: Origin, sequence: str, time_ns: str, proof: Header, generation: int) -> Headers:
    network, author, stream, incarnation_ns = origin
    message_id = origin.message_id(sequence)
    return (
        (PUBLIC_KEY, hexlify(author)),
        proof,
        (NETWORK, network.encode()),
        (ORIGIN, f"{sequence} {incarnation_ns} {time_ns} {stream}".encode()),
        (MESSAGE_ID, (f"{message_id}:{generation}" if generation else message_id).encode()),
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


def is_unchanged(record: Record, proof: bytes, verifier: Verifier) -> bool:
    """Return whether a message that `from_stored` rebuilt matches the signature or digest (`proof`) stored with it."""
    if len(proof) != DIGEST_BYTES:
        return is_signed(record, proof, verifier)
    try:
        return digest(encode(record)) == proof
    except (struct.error, UnicodeError):
        return False


def from_stored(subject: str, headers: Headers, payload: bytes) -> tuple[Record, bytes] | None:
    """Rebuild the author's original message, and its signature or digest, from a replicated NATS message.

    Return `None` if it lacks valid bridge headers. The caller must verify the signature before trusting the result.
    """
    author, signature, origin = (value_of(headers, name) for name in (PUBLIC_KEY, SIGNATURE, ORIGIN))
    if signature is None:
        signature = value_of(headers, DIGEST)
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
