"""Compression of single messages between px members.

A member announces in the handshake that it accepts compressed messages.
"""

from google.protobuf.message import DecodeError

from rmb_peer.protocol.compression import BadCompression, compress, decompress
from rmb_peer.protocol.large_fields import head_of
from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.codec import MESSAGES, Malformed
from rmb_peer.px.transport.handshake import LENGTH, frame

PLAIN_BYTES_MIN = 256
PLAIN_BYTES_MAX = 8 << 20
"""Range of message sizes that are compressed. A receiver rejects a message that decompresses to more."""

COMPRESSED_TAG = head_of(pb.Message.COMPRESSED_FIELD_NUMBER, 0)[:2]
"""The first two bytes of a compressed message."""


def compress_frame(plain: bytes) -> bytes:
    """Return a length-prefixed message in compressed form, or unchanged if it is too large or would not shrink."""
    message = memoryview(plain)[LENGTH.size :]
    packed = compress(message) if len(message) <= PLAIN_BYTES_MAX else None
    return plain if packed is None else frame(pb.Message(compressed=packed).SerializeToString())


def decompress_message(message: memoryview) -> memoryview:
    """Return the original of a message that starts with `COMPRESSED_TAG`.

    Raises:
        Malformed: the message is damaged, or the original is larger than `PLAIN_BYTES_MAX`.
    """
    try:
        return memoryview(decompress(MESSAGES.parse(message).compressed, PLAIN_BYTES_MAX))
    except (DecodeError, BadCompression) as error:
        raise Malformed(str(error)) from None
