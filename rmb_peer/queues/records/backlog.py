"""Serialisation of pending-request records (spec rmb 5.6, vector A.7; schemas/backlog.proto).

A record with a flipped bit usually still parses and would route a response to the wrong list, so records carry a
checksum. Those of the Rust gateway have none and are trusted.
"""

import zlib

from google.protobuf.message import DecodeError

from rmb_peer.protocol.pb.backlog_pb2 import Backlog
from rmb_peer.queues.base import PendingRequest

_CHECKSUM_TAG = bytes([Backlog.CHECKSUM_FIELD_NUMBER << 3 | 5])  # a fixed32; fields may come in any order


def encode(waiting: PendingRequest) -> bytes:
    """Serialise a pending request, with a checksum."""
    record = Backlog()
    record.uid, reference, record.reply_to, record.ttl, destinations = waiting[:5]
    record.command = waiting.command
    if waiting.written:
        record.written = waiting.written
        record.member = waiting.member
        record.expected = waiting.expected
    if waiting.stream:
        record.stream = True
    if waiting.wants_json:
        record.wants_json = True
    if reference is not None:
        record.reference = reference
    record.destinations.extend(destinations)
    data = record.SerializeToString()
    return data + _CHECKSUM_TAG + _checksum(data).to_bytes(4, "little")


def decode(data: bytes) -> PendingRequest | None:
    """Parse a pending-request record; return `None` if it is corrupt or not such a record."""
    try:
        record = Backlog.FromString(data)
    except DecodeError:
        return None
    checksum = record.checksum
    record.checksum = 0
    if checksum and checksum != _checksum(record.SerializeToString()):
        return None
    return PendingRequest(
        uid=record.uid,
        reference=record.reference if record.HasField("reference") else None,
        reply_to=record.reply_to,
        ttl_s=record.ttl,
        destinations=tuple(record.destinations),
        wants_json=record.wants_json,
        command=record.command,
        stream=record.stream,
        written=record.written,
        member=record.member,
        expected=record.expected,
    )


def _checksum(data: bytes) -> int:
    """Return the CRC-32 of `data`, mapping 0 to 1 because 0 means "no checksum"."""
    return zlib.crc32(data) or 1
