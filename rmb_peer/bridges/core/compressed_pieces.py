"""Compression of `bridge.bytes` responses (spec bridge 11.2)."""

from google.protobuf.message import DecodeError

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.object_requests import BYTES_ANSWERS
from rmb_peer.protocol.bounded_parser import why_unreadable
from rmb_peer.protocol.compression import compress, decompress
from rmb_peer.protocol.pb import bridge_pb2 as pb

_PIECES_TAG = b"\x0a"


class TooLarge(Exception):
    """The requested data compresses less than the subscriber expected, so it has to request less at a time."""


def packed(answer: bytes) -> bytes:
    """Return the compressed form of a serialized response, or the response itself if that would gain too little."""
    frame = compress(answer)
    return answer if frame is None else pb.BytesAnswer(zstd=frame).SerializeToString()


def too_large(answer: bytes, length: int, zstd_bytes_max: int) -> bytes | None:
    """Return a serialized "too large" reply if the response `answer` exceeds the requester's size limit, else `None`.

    The limit is `zstd_bytes_max`; 0 means no limit. It applies only if the requested `length` also exceeds it.
    """
    is_too_large = 0 < zstd_bytes_max < min(length, len(answer))
    return pb.BytesAnswer(too_large=True).SerializeToString() if is_too_large else None


def is_plain(answer: bytes) -> bool:
    """Return whether a serialized `bridge.bytes` response can be parsed without calling `unpacked` first.

    That is the case if it starts with the protobuf field for uncompressed byte ranges.
    """
    return answer.startswith(_PIECES_TAG)


def unpacked(answer: bytes, bytes_max: int) -> bytes:
    """Return the uncompressed form of a serialized `bridge.bytes` response.

    Raises:
        TooLarge: the peer sent no data, because it would exceed the request's size limit.
        BadRecord, BadCompression: the response is malformed, or decompresses to more than `bytes_max` bytes.
    """
    try:
        message = BYTES_ANSWERS.parse(answer)
    except DecodeError as error:
        raise BadRecord(why_unreadable(error, "the response")) from None
    if message.too_large:
        raise TooLarge
    return decompress(message.zstd, bytes_max) if message.zstd else answer
