"""Canonical encoding of the fields in signed data, so that any peer can rebuild the exact signed bytes.

A field is its length as LEB128 in the shortest form, then its bytes.
"""

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.protocol.leb128 import unsigned

_LENGTH_BYTES_MAX = 5
_ONE_BYTE = [unsigned(length) for length in range(0x80)]


def field(data: bytes) -> bytes:
    """Return `data` with its LEB128 length prefix."""
    return (_ONE_BYTE[length] if (length := len(data)) < 0x80 else unsigned(length)) + data


class Reader:
    """Sequential reader of length-prefixed fields that rejects truncated or non-canonical input."""

    def __init__(self, data: bytes, position: int) -> None:
        self._data = data
        self.position = position

    def take(self, count: int) -> bytes:
        """Read exactly `count` bytes."""
        part = self._data[self.position : self.position + count]
        if len(part) != count:
            raise BadRecord("the record is truncated")
        self.position += count
        return part

    def number(self) -> int:
        """Read a length or count, encoded as a LEB128 varint; raise `BadRecord` if it exceeds the size of the whole
        input.
        """
        value = 0
        for place in range(_LENGTH_BYTES_MAX):
            (byte,) = self.take(1)
            value |= (byte & 0x7F) << (7 * place)
            if byte < 0x80:
                if byte == 0 and place:
                    raise BadRecord("a length field is not in its shortest form")
                if value > len(self._data):
                    raise BadRecord("the record is truncated")
                return value
        raise BadRecord("a length field is too long")

    def field(self) -> bytes:
        """Read one length-prefixed field and return its bytes."""
        if self.position < len(self._data) and (length := self._data[self.position]) < 0x80:  # the common case
            self.position += 1
            return self.take(length)
        return self.take(self.number())
