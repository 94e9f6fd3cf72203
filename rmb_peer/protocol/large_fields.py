"""Zero-copy extraction of one large field from a serialised protobuf message.

The protobuf parser copies its input, and copying 16 MiB blocks the event loop for 10 ms. This module scans only the
top-level fields (a tag followed by a varint, 4 or 8 bytes, or a length and that many bytes). Anything unusual is left
to the full parser.
"""

from collections.abc import Collection, Iterator
from functools import lru_cache
from itertools import islice
from typing import NamedTuple

from google.protobuf.message import DecodeError

from rmb_peer.protocol.leb128 import unsigned

CUT_BYTES_MIN = 64 * 1024
"""Size above which it is cheaper to `cut` a field out of a message, or to append it, than to let protobuf copy it."""

FIELDS_MAX = 64
"""Maximum number of top-level protobuf fields that are scanned in search of a message's large field.

An envelope has fewer. Scanning a field takes about a microsecond.
"""

VARINT = 0
_FIXED64 = 1
LENGTH = 2
_FIXED32 = 5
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


def cut(data: bytes | memoryview, numbers: Collection[int]) -> Cut | None:
    """Split one large bytes field from a serialised protobuf message, without copying the field.

    Args:
        data: the serialised message.
        numbers: candidate field numbers; exactly one of them must occur, once.

    Returns:
        the parts, or `None` if no candidate or several occur, or the encoding is unexpected.
    """
    found = None
    try:
        for count, (tag, begin, content, end) in enumerate(fields_of(data), 1):
            is_candidate = tag & 7 == LENGTH and tag >> _TAG_BITS in numbers
            if count > FIELDS_MAX or (is_candidate and found is not None):
                return None
            if is_candidate:
                found = tag >> _TAG_BITS, begin, content, end
    except DecodeError:
        return None
    if found is None:
        return None
    number, begin, content, end = found
    if data[begin:content] != head_of(number, end - content):
        return None
    return Cut(b"".join((data[:begin], data[end:])), number, memoryview(data)[content:end])


def before_truncation(data: bytes) -> bytes | None:
    """Return the complete fields at the start of a truncated message; `None` if it is whole, or is too unusual."""
    end = 0
    try:
        for _, _, _, end in islice(fields_of(data), FIELDS_MAX):  # noqa: B007 - the last end is the result
            pass
    except DecodeError:
        return data[:end]
    return None


def fields_of(data: bytes | memoryview) -> Iterator[tuple[int, int, int, int]]:
    """Yield each top-level field of a serialised message: its tag, and where it begins, its value begins, and it ends.

    Raises:
        DecodeError: a field is truncated, or is a group.
    """
    at = 0
    while at < len(data):
        tag, content = varint_at(data, at)
        if tag & 7 == VARINT:
            _, end = varint_at(data, content)
        elif tag & 7 == LENGTH:
            size, content = varint_at(data, content)
            end = content + size
        else:
            end = content + fixed_bytes(tag & 7)
        if end > len(data):
            raise DecodeError("a field of the message is truncated")
        yield tag, at, content, end
        at = end


def fixed_bytes(wire_type: int) -> int:
    """Return the size of a value that is neither a varint nor length-delimited.

    Raises:
        DecodeError: the wire type does not exist in proto3.
    """
    if wire_type not in (_FIXED32, _FIXED64):
        raise DecodeError(f"a field of the message has the wire type {wire_type}")
    return 4 if wire_type == _FIXED32 else 8


@lru_cache(maxsize=1024)
def head_of(number: int, size: int) -> bytes:
    """Return the protobuf tag and length prefix for a bytes field of `size` bytes."""
    return unsigned(number << _TAG_BITS | LENGTH) + unsigned(size)


def varint_at(data: bytes | memoryview, at: int) -> tuple[int, int]:
    """Decode the varint at `at`. Return its value and end offset; the offset exceeds the data if it is malformed."""
    value = shift = 0
    for byte in data[at : at + _VARINT_BYTES_MAX]:
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value, at + shift // 7
    return 0, len(data) + 1
