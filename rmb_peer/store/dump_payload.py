"""Conversion of DUMP payloads for a server that rejects their RDB version. No I/O.

A payload is a type byte, the value in RDB format, the RDB version (2 bytes) and a CRC-64. Valkey 9 labels every value
with version 80, which no Redis reads, although the types up to 21 are the same in both (`rdb.h`, `rdb.c`). If the
target knows the type, only the version is changed; a newer type is converted to its older equivalent.
"""

import struct
from collections.abc import Callable, Iterator

VERSION_OLDEST = 9
"""The oldest supported version of Redis's dump format (RDB), that of Redis 6.2.

Redis 7.0 has 10; Redis 7.2 and Valkey 8 have 11.
"""

_LIST = 1
_SET = 2
_ZSET = 3
_HASH = 4
_STREAM_1 = 15
_HASH_LISTPACK, _ZSET_LISTPACK, _QUICKLIST_2, _STREAM_2, _SET_LISTPACK, _STREAM_3 = range(16, 22)
_STREAM_4 = 26
_STREAM_5 = 27
"""The stream types of Redis 8.6, which adds idempotent producers, and of 8.8, which adds entries released by XNACK."""

_VALKEY_VERSION_OLDEST = 80
"""The first RDB version in which Valkey gives its own meaning to the types above 21."""

_LISTS = (_LIST, 10, 14, _QUICKLIST_2)
_FROM_LISTPACK = {_HASH_LISTPACK: _HASH, _ZSET_LISTPACK: _ZSET, _SET_LISTPACK: _SET}
_PLAIN_NODE = 1
_FOOTER = struct.Struct("<HQ")
_ID_BYTES = 16
_TIME_BYTES = 8


class UnknownType(ValueError):
    """A value that the target cannot hold, because its type has no older equivalent."""


def _crc_of_byte(value: int) -> int:
    for _ in range(8):
        value = value >> 1 ^ (0x95AC_9329_AC4B_C9B5 if value & 1 else 0)  # the Jones polynomial, reflected
    return value


_CRC_TABLE = [_crc_of_byte(value) for value in range(256)]


def empty_string(version: int) -> bytes:
    """Return the DUMP payload of an empty string, for testing whether a server accepts this RDB version."""
    return _with_footer(b"\0\0", version)


def string_of(payload: bytes) -> bytes:
    """Return the string in a DUMP payload.

    Raises:
        ValueError: the payload is malformed, or has another type.
    """
    if payload[:1] != b"\0":
        raise ValueError("the value is not a string")
    return _Reader(payload[1 : -_FOOTER.size]).string()


def is_list(payload: bytes) -> bool:
    """Return whether a DUMP payload holds a list."""
    return payload[0] in _LISTS


def form_of(payload: bytes) -> bytes:
    """Return the type byte and the RDB version bytes of a Redis DUMP value.

    These alone determine whether a server can restore the value.
    """
    return payload[:1] + payload[-_FOOTER.size : -8]


def for_target(payload: bytes, reads: Callable[[int], bool]) -> bytes:
    """Convert the result of a Redis DUMP to a form that the server being restored into accepts.

    `reads` returns whether that server accepts a given version of the dump format (RDB).

    Raises:
        ValueError: the payload is malformed.
        UnknownType: its type has no older equivalent.
    """
    if len(payload) <= _FOOTER.size:
        raise ValueError("the value is malformed")
    version, crc = _FOOTER.unpack(payload[-_FOOTER.size :])
    if reads(version):
        return payload
    kind = payload[0]
    if kind in (_STREAM_4, _STREAM_5) and version < _VALKEY_VERSION_OLDEST:
        body = _stream(_Reader(payload[1 : -_FOOTER.size]), kind, _STREAM_3)
        return for_target(_with_footer(body, 11), reads)
    if kind > _STREAM_3:
        raise UnknownType(f"its RDB type {kind} is specific to that server, as are hashes with expiring fields")
    needed = 11 if kind >= _SET_LISTPACK else 10 if kind >= _HASH_LISTPACK else VERSION_OLDEST
    if reads(needed):  # the CRC is linear, so the change of the last two bytes is enough to update it
        return payload[: -_FOOTER.size] + _FOOTER.pack(needed, crc ^ _crc((version ^ needed).to_bytes(2, "little")))
    reader = _Reader(payload[1 : -_FOOTER.size])
    if kind == _STREAM_3 and reads(10):
        return _with_footer(_stream(reader, kind, _STREAM_2), 10)
    if kind in (_STREAM_2, _STREAM_3):
        return _with_footer(_stream(reader, kind, _STREAM_1), VERSION_OLDEST)
    if kind == _QUICKLIST_2:
        return _with_footer(_collection(_LIST, list(_list_items(reader))), VERSION_OLDEST)
    if kind in _FROM_LISTPACK:
        return _with_footer(_collection(_FROM_LISTPACK[kind], list(_listpack(reader.string()))), VERSION_OLDEST)
    raise ValueError("the server accepts no RDB version of Redis 6.2 or later")


class _Reader:
    """A sequential reader of the lengths and strings in a value in Redis's dump format (RDB).

    Every method raises `ValueError` if the data ends early.
    """

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 0

    def read(self, count: int) -> bytes:
        """Read exactly `count` bytes."""
        if count > len(self.data) - self.at:
            raise ValueError("the value is malformed")
        self.at += count
        return self.data[self.at - count : self.at]

    def byte(self) -> int:
        """Read one byte."""
        return self.read(1)[0]

    def integer(self, count: int) -> bytes:
        """Read a signed little-endian integer of `count` bytes, and return its decimal digits."""
        return b"%d" % int.from_bytes(self.read(count), "little", signed=True)

    def length(self) -> int:
        """Read a length in the variable-size encoding of Redis's dump format (RDB): 6, 14, 32 or 64 bits."""
        first = self.byte()
        if first < 0x80:
            return first if first < 0x40 else (first & 0x3F) << 8 | self.byte()
        if first > 0x81:
            raise ValueError("the value is malformed")
        return int.from_bytes(self.read(4 if first == 0x80 else 8))

    def string(self, *, skip: bool = False) -> bytes:
        """Read a string in Redis's dump format (RDB). With `skip`, a compressed string is returned still compressed."""
        first = self.byte()
        if 0xC0 <= first <= 0xC2:
            return self.integer(1 << (first & 3))
        if first == 0xC3:
            compressed_bytes = self.length()
            _ = self.length()
            compressed = self.read(compressed_bytes)
            return compressed if skip else _decompress(compressed)
        self.at -= 1
        return self.read(self.length())


def _stream(reader: _Reader, kind: int, older: int) -> bytes:
    """Re-encode a Redis stream value from the RDB (dump format) type `kind` to the type `older`, for an older server.

    Statistics and settings that the older type lacks are dropped.
    Entries, consumer groups and pending entries are kept.
    """
    parts = [bytes([older])]
    start = 0

    def drop(read: Callable[[], object]) -> None:
        nonlocal start
        parts.append(reader.data[start : reader.at])
        read()
        start = reader.at

    def counters(count: int) -> None:
        for _ in range(count):
            drop(reader.length) if older == _STREAM_1 else reader.length()

    def nothing(what: str) -> None:
        if reader.length():
            raise UnknownType(f"it is a stream with {what}")

    for _ in range(2 * reader.length()):  # the first id and the listpack of each node
        reader.string(skip=True)
    for _ in range(3):  # number of entries, last id
        reader.length()
    counters(5)  # first id, highest deleted id, entries added
    for _ in range(reader.length()):  # groups
        reader.string(skip=True)
        for _ in range(2):  # last delivered id
            reader.length()
        counters(1)  # entries read
        for _ in range(reader.length()):  # pending entries: id, time and number of deliveries
            reader.read(_ID_BYTES + _TIME_BYTES)
            reader.length()
        for _ in range(reader.length()):  # consumers: name, time seen, time active, pending ids
            reader.string(skip=True)
            reader.read(_TIME_BYTES)
            if older == _STREAM_3:
                reader.read(_TIME_BYTES)
            elif kind == _STREAM_3:
                drop(lambda: reader.read(_TIME_BYTES))
            reader.read(_ID_BYTES * reader.length())
        if kind == _STREAM_5:
            drop(lambda: nothing("entries that XNACK has released"))
    if kind >= _STREAM_4:  # idempotent producers: two settings, the producers, and two statistics
        for read in (reader.length, reader.length, lambda: nothing("IDMP producers"), reader.length, reader.length):
            drop(read)
    return b"".join([*parts, reader.data[start:]])


def _list_items(reader: _Reader) -> Iterator[bytes]:
    for _ in range(reader.length()):
        container = reader.length()
        node = reader.string()
        yield from [node] if container == _PLAIN_NODE else _listpack(node)


def _collection(kind: int, items: list[bytes]) -> bytes:
    """Encode a list, set, hash or sorted set in the plain RDB form: type byte, element count, length-prefixed strings.

    The length prefix of a sorted set's score is always a single byte.
    """
    count = len(items) // 2 if kind in (_HASH, _ZSET) else len(items)
    parts = [bytes([kind]), _length(count)]
    for index, item in enumerate(items):
        parts += bytes([len(item)]) if kind == _ZSET and index % 2 else _length(len(item)), item
    return b"".join(parts)


def _length(number: int) -> bytes:
    return bytes([number]) if number < 0x40 else b"\x80" + number.to_bytes(4)


def _listpack(data: bytes) -> Iterator[bytes]:
    reader = _Reader(data)
    reader.read(6)  # size and count
    while (first := reader.byte()) != 0xFF:
        start = reader.at - 1
        if first < 0x80:
            yield b"%d" % first
        elif first < 0xC0:
            yield reader.read(first & 0x3F)
        elif first < 0xE0:
            yield b"%d" % ((((first & 0x1F) << 8 | reader.byte()) ^ 0x1000) - 0x1000)
        elif first < 0xF0:
            yield reader.read((first & 0x0F) << 8 | reader.byte())
        elif first == 0xF0:
            yield reader.read(int.from_bytes(reader.read(4), "little"))
        else:
            yield reader.integer(8 if first == 0xF4 else first - 0xEF)
        size = reader.at - start
        reader.read(1 + sum(size > limit for limit in (127, 16_382, 2_097_150, 268_435_454)))  # the size, backwards


def _decompress(data: bytes) -> bytes:
    """Decompress LZF data."""
    reader = _Reader(data)
    out = bytearray()
    while reader.at < len(data):
        control = reader.byte()
        if control < 0x20:
            out += reader.read(control + 1)
            continue
        count = (control >> 5) + (reader.byte() if control >= 0xE0 else 0) + 2
        distance = ((control & 0x1F) << 8 | reader.byte()) + 1
        if distance > len(out):
            raise ValueError("the value is malformed")
        start = len(out) - distance
        out += (out[start : start + count] * (count // distance + 1))[:count]
    return bytes(out)


def _with_footer(body: bytes, version: int) -> bytes:
    body += version.to_bytes(2, "little")
    return body + _crc(body).to_bytes(8, "little")


def _crc(data: bytes) -> int:
    crc = 0
    table = _CRC_TABLE
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc
