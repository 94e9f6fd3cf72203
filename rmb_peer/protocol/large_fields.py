"""Zero-copy extraction of one large field from a serialised protobuf message.

The protobuf parser copies its input, and copying 16 MiB blocks the event loop for 10 ms. This module scans only the
top-level fields (a tag followed by a varint, 4 or 8 bytes, or a length and that many bytes). Anything unusual is left
to the full parser.
"""

from collections.abc import Collection
from functools import lru_cache
from typing import NamedTuple

from rmb_peer.protocol.leb128 import unsigned

FIELDS_MAX = 64
"""Maximum number of top-level protobuf fields that are scanned in search of a message's large field.

An envelope has fewer. Scanning a field takes about a microsecond.
"""

_VARINT, _FIXED64, _LENGTH, _FIXED32 = 0, 1, 2, 5
_TAG_BITS = 3
_VARINT_BYTES_MAX = 10


class Cut(NamedTuple):
    """A serialised protobuf message, split into one large field and the rest.

    Attributes:
        rest: the message without that field; itself a valid message.
        number: the field number.
        content: a zero-copy view of the field's value.
    """

    rest: bytes
    number: int
    content: memoryview

    @property
    def whole(self) -> bytes:
        """The original serialised message."""
        whole = self.content.obj
        assert isinstance(whole, bytes)
        return whole


def cut(data: bytes, numbers: Collection[int]) -> Cut | None:
    """Split one large bytes field from a serialised protobuf message, without copying the field.

    Args:
        data: the serialised message.
        numbers: candidate field numbers; exactly one of them must occur, once.

    Returns:
        the parts, or `None` if no candidate or several occur, or the encoding is unexpected.
    """
    at, fields, found = 0, 0, None
    while at < len(data):
        fields += 1
        begin = at
        tag, at = _varint(data, at)
        kind, number = tag & 7, tag >> _TAG_BITS
        if kind == _VARINT:
            _, at = _varint(data, at)
        elif kind == _LENGTH:
            size, at = _varint(data, at)
            if number in numbers:
                if found is not None:
                    return None
                found = number, begin, at, at + size
            at += size
        elif kind in (_FIXED64, _FIXED32):
            at += 8 if kind == _FIXED64 else 4
        else:
            return None
        if at > len(data) or fields > FIELDS_MAX:
            return None
    if found is None:
        return None
    number, begin, content, end = found
    return Cut(data[:begin] + data[end:], number, memoryview(data)[content:end])


@lru_cache(maxsize=1024)
def head_of(number: int, size: int) -> bytes:
    """Return the protobuf tag and length prefix for a bytes field of `size` bytes."""
    return unsigned(number << _TAG_BITS | _LENGTH) + unsigned(size)


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Decode the varint at `at`. Return its value and end offset; the offset exceeds the data if it is malformed."""
    value = 0
    for shift in range(_VARINT_BYTES_MAX):
        if at + shift >= len(data):
            break
        byte = data[at + shift]
        value |= (byte & 0x7F) << (7 * shift)
        if byte < 0x80:
            return value, at + shift + 1
    return 0, len(data) + 1
