"""The stored form of a request that waits for answers (spec rmb 5.6, vector A.7; schemas/backlog.proto).

Disks and memory flip bits, and a record with one flipped bit mostly still parses: it would send an answer to another
list. So ours carry a checksum; records of the Rust gateway have none and are believed.
"""

import zlib

from google.protobuf.message import DecodeError

from rmb_peer.protocol.pb.backlog_pb2 import Backlog
from rmb_peer.queues.base import PendingRequest


def encode(waiting: PendingRequest) -> bytes:
    """Serialise."""
    record = Backlog()
    record.uid, reference, record.reply_to, record.ttl, destinations, _, _ = waiting
    if reference is not None:
        record.reference = reference
    record.destinations.extend(destinations)
    record.checksum = _checksum(record.SerializeToString())
    return record.SerializeToString()


def decode(data: bytes) -> PendingRequest | None:
    """Read; `None` when the bytes are damaged, or none of ours."""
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
    )


def _checksum(data: bytes) -> int:
    """Never 0: that means none."""
    return zlib.crc32(data) or 1
