"""Readers for the parts of a value in the format of Redis's DUMP command. No I/O.

A payload is a type byte, the value in RDB format (`rdb.h`, `rdb.c`), the RDB version (2 bytes) and a CRC-64. The last
two are not read: a backup has its own checksum. Malformed data raises `ValueError`.
"""

import struct
from collections.abc import Iterator
from mmap import mmap

Item = bytes | int
"""An element of a collection. Redis stores a string of decimal digits as a number."""

MALFORMED = "the value is malformed"

PLAIN_NODE = 1
"""Marks a node of a list that is one large element, and no listpack."""

_FOOTER_BYTES = 10
_ZIPLIST_INTEGER_BYTES = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}


class Reader:
    """A sequential reader of the lengths and strings in RDB data."""

    def __init__(self, data: bytes | mmap, at: int = 0, end: int | None = None) -> None:
        self._data = data
        self.at = at
        self._end = len(data) if end is None else end

    def fork(self) -> "Reader":
        """Return an independent reader at the same position."""
        return Reader(self._data, self.at, self._end)

    def finish(self) -> None:
        """Check that all data has been read."""
        if self.at != self._end:
            raise ValueError(MALFORMED)

    def read(self, count: int) -> bytes:
        """Read exactly `count` bytes."""
        if count > self._end - self.at:
            raise ValueError(MALFORMED)
        self.at += count
        return self._data[self.at - count : self.at]

    def byte(self) -> int:
        """Read one byte."""
        return self.read(1)[0]

    def integer(self, count: int) -> int:
        """Read a signed little-endian integer of `count` bytes."""
        return int.from_bytes(self.read(count), "little", signed=True)

    def double(self) -> float:
        """Read a binary floating-point number."""
        return float(struct.unpack("<d", self.read(8))[0])

    def length(self) -> int:
        """Read an unsigned number of 6, 14, 32 or 64 bits."""
        first = self.byte()
        if first < 0x80:
            return first if first < 0x40 else (first & 0x3F) << 8 | self.byte()
        if first > 0x81:
            raise ValueError(MALFORMED)
        return int.from_bytes(self.read(4 if first == 0x80 else 8))

    def string(self, *, skip: bool = False) -> bytes:
        """Read a string. With `skip`, a compressed string is returned still compressed."""
        first = self.byte()
        if 0xC0 <= first <= 0xC2:
            return b"%d" % self.integer(1 << (first & 3))
        if first == 0xC3:
            compressed_bytes, plain_bytes = self.length(), self.length()
            compressed = self.read(compressed_bytes)
            return compressed if skip else _decompress(compressed, plain_bytes)
        self.at -= 1
        return self.read(self.length())


def value_reader(payload: bytes) -> Reader:
    """Return a reader of what lies between a payload's type byte and its RDB version."""
    if len(payload) <= 1 + _FOOTER_BYTES:
        raise ValueError(MALFORMED)
    return Reader(payload, 1, len(payload) - _FOOTER_BYTES)


def string_of(payload: bytes) -> bytes:
    """Return the string in a payload.

    Raises:
        ValueError: the payload is malformed, or has another type.
    """
    if payload[:1] != b"\0":
        raise ValueError("the value is not a string")
    return value_reader(payload).string()


def listpack(data: bytes, padding: list[int] | None = None) -> list[Item]:
    """Return the elements of a listpack. For speed, this uses no `Reader`.

    Each element is followed by its size, in groups of 7 bits. If all those bits are set, servers before Redis 8.8 and
    Valkey 9.1 put a zero byte first. The positions of such bytes are appended to `padding`.
    """
    items: list[Item] = []
    at = 6  # after the size and the count
    try:
        while (first := data[at]) != 0xFF:
            if first < 0x80:
                items.append(first)
                at += 2
                continue
            if first < 0xC0:
                size = 1 + (first & 0x3F)
                items.append(data[at + 1 : at + size])
            elif first < 0xE0:
                size = 2
                items.append((((first & 0x1F) << 8 | data[at + 1]) ^ 0x1000) - 0x1000)
            elif first < 0xF0:
                size = 2 + ((first & 0x0F) << 8 | data[at + 1])
                items.append(data[at + 2 : at + size])
            elif first == 0xF0:
                size = 5 + int.from_bytes(data[at + 1 : at + 5], "little")
                items.append(data[at + 5 : at + size])
            else:
                size = 1 + (2, 3, 4, 8)[first - 0xF1]
                items.append(int.from_bytes(data[at + 1 : at + size], "little", signed=True))
            at += size
            if data[at] == 0:
                if padding is not None:
                    padding.append(at)
                at += 1
            at += (size.bit_length() + 6) // 7
    except IndexError:
        raise ValueError(MALFORMED) from None
    if at != len(data) - 1:
        raise ValueError(MALFORMED)
    return items


def ziplist(data: bytes) -> Iterator[Item]:
    """Yield the elements of a ziplist, which Redis 6.2 has in place of a listpack."""
    reader = Reader(data)
    reader.read(10)  # size, offset of the last element, count
    while (previous_size := reader.byte()) != 0xFF:
        if previous_size == 0xFE:
            reader.read(4)
        first = reader.fork().byte()
        if first < 0xC0:
            yield reader.read(reader.length())
        elif count := _ZIPLIST_INTEGER_BYTES.get(reader.byte()):
            yield reader.integer(count)
        elif 0xF0 < first < 0xFE:
            yield first - 0xF1
        else:
            raise ValueError(MALFORMED)
    reader.finish()


def intset(data: bytes) -> Iterator[Item]:
    """Yield the members of a set of integers."""
    reader = Reader(data)
    if (width := reader.integer(4)) not in (2, 4, 8):
        raise ValueError(MALFORMED)
    for _ in range(reader.integer(4)):
        yield reader.integer(width)
    reader.finish()


def _decompress(data: bytes, plain_bytes: int) -> bytes:
    """Decompress LZF data."""
    out = bytearray()
    at, end = 0, len(data)
    try:
        while at < end:
            control = data[at]
            if control < 0x20:
                out += data[at + 1 : (at := at + control + 2)]
                continue
            count = (control >> 5) + 2
            if count == 9:
                at += 1
                count += data[at]
            distance = (control & 0x1F) * 256 + data[at + 1] + 1
            at += 2
            if count < distance:
                out += out[-distance : count - distance]
            else:
                out += (out[-distance:] * (count // distance + 1))[:count]
    except IndexError:
        raise ValueError(MALFORMED) from None
    if len(out) != plain_bytes:
        raise ValueError(MALFORMED)
    return bytes(out)
