"""Compression of `bridge.bytes` responses (spec bridge 11.2)."""

from google.protobuf.message import DecodeError

from rmb_peer.bridges.core.errors import BadRecord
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
    """Return the response `too_large` if `answer`, to a request for `length` bytes, exceeds that request's limit."""
    is_too_large = 0 < zstd_bytes_max < min(length, len(answer))
    return pb.BytesAnswer(too_large=True).SerializeToString() if is_too_large else None


def is_plain(answer: bytes) -> bool:
    """Return whether a serialized response starts with its pieces, so that it need not be passed to `unpacked`."""
    return answer.startswith(_PIECES_TAG)


def unpacked(answer: bytes, bytes_max: int) -> bytes:
    """Return the uncompressed form of a serialized response.

    Raises:
        TooLarge: the response is `too_large`.
        BadRecord, BadCompression: it is malformed, or has more than `bytes_max` bytes once it is decompressed.
    """
    try:
        message = pb.BytesAnswer.FromString(answer)
    except DecodeError:
        raise BadRecord("the response is malformed") from None
    if message.too_large:
        raise TooLarge
    return decompress(message.zstd, bytes_max) if message.zstd else answer
