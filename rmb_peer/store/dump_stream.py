"""Reads a Redis stream from a DUMP payload (`t_stream.c`). No I/O. Malformed data raises `ValueError`."""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

from rmb_peer.store.dump_payload import MALFORMED, Item, Reader, listpack

STREAM_TYPES = _PLAIN, _WITH_COUNTERS, _WITH_ACTIVE_TIME, _WITH_PRODUCERS, _WITH_RELEASED = 15, 19, 21, 26, 27
"""The RDB types of a stream in Redis 6.2, 7.0, 7.2, 8.6 and 8.8. Each adds to the one before."""

Id = tuple[int, int]

_ID = struct.Struct(">QQ")
_TIME_BYTES = 8
_UNSIGNED = 2**64 - 1
_DELETED = 1
_SAME_FIELDS = 2


class Pending(NamedTuple):
    """An entry that a consumer has received, but not acknowledged."""

    id: Id
    delivered_ms: int
    deliveries: int


@dataclass(frozen=True, slots=True)
class Group:
    """A consumer group. `entries_read` is `None` if the server did not know it."""

    name: bytes
    last_id: Id
    entries_read: int | None
    consumers: dict[bytes, list[Pending]]


@dataclass(frozen=True, slots=True)
class Stream:
    """A stream.

    Attributes:
        entries: the ids, each with its fields and values in turn. They are decoded as they are taken.
        last_id: the highest id that was ever added.
        counters: the highest deleted id, and the number of entries ever added; `None` from Redis 6.2.
        groups: the consumer groups.
    """

    entries: Iterator[tuple[Id, list[Item]]]
    last_id: Id
    counters: tuple[Id, int] | None
    groups: list[Group]


def read_stream(reader: Reader, kind: int) -> Stream | None:
    """Read a stream of the RDB type `kind`. Return `None` if it has idempotent producers, or entries from XNACK."""
    entries = _entries(reader.fork())
    for _ in range(2 * reader.length()):
        reader.string(skip=True)
    reader.length()  # the number of entries
    last_id = _id(reader)
    counters = None
    if kind >= _WITH_COUNTERS:
        _id(reader)  # the first
        counters = _id(reader), reader.length()
    groups = []
    for _ in range(reader.length()):
        groups.append(_group(reader, kind))
        if kind >= _WITH_RELEASED and reader.length():
            return None
    if kind >= _WITH_PRODUCERS:
        _duration, _size, producers = reader.length(), reader.length(), reader.length()
        if producers:
            return None
        _added, _duplicates = reader.length(), reader.length()
    return Stream(entries, last_id, counters, groups)


def _id(reader: Reader) -> Id:
    return reader.length(), reader.length()


def _raw_id(data: bytes) -> Id:
    if len(data) != _ID.size:
        raise ValueError(MALFORMED)
    return _ID.unpack(data)


def _group(reader: Reader, kind: int) -> Group:
    name, last_id = reader.string(), _id(reader)
    entries_read = reader.length() if kind >= _WITH_COUNTERS else _UNSIGNED
    pending = {}
    for _ in range(reader.length()):
        raw = reader.read(_ID.size)
        pending[raw] = Pending(_raw_id(raw), reader.integer(_TIME_BYTES), reader.length())
    consumers = {}
    for _ in range(reader.length()):
        consumer = reader.string()
        reader.read(_TIME_BYTES * (2 if kind >= _WITH_ACTIVE_TIME else 1))
        try:
            consumers[consumer] = [pending[reader.read(_ID.size)] for _ in range(reader.length())]
        except KeyError:
            raise ValueError(MALFORMED) from None
    return Group(name, last_id, None if entries_read == _UNSIGNED else entries_read, consumers)


def _entries(reader: Reader) -> Iterator[tuple[Id, list[Item]]]:
    for _ in range(reader.length()):
        yield from _node(_raw_id(reader.string()), listpack(reader.string()))


def _node(first_id: Id, items: list[Item]) -> Iterator[tuple[Id, list[Item]]]:
    """Yield the entries of one node. It begins with two counts, and the field names that its entries can share."""

    def number(index: int, least: int = 0) -> int:
        if index >= len(items) or not isinstance(item := items[index], int) or item < least:
            raise ValueError(MALFORMED)
        return item

    shared = items[3 : 3 + number(2)]
    at = 4 + len(shared)
    while at < len(items):
        flags, ms, sequence = number(at), number(at + 1, -_UNSIGNED), number(at + 2, -_UNSIGNED)
        if flags & _SAME_FIELDS:
            end = at + 3 + len(shared)
            fields = list(chain.from_iterable(zip(shared, items[at + 3 : end], strict=False)))
        else:
            end = at + 4 + 2 * number(at + 3)
            fields = items[at + 4 : end]
        if number(end) != end - at:  # each entry ends with the number of its elements
            raise ValueError(MALFORMED)
        at = end + 1
        if not flags & _DELETED:
            yield ((first_id[0] + ms) & _UNSIGNED, (first_id[1] + sequence) & _UNSIGNED), fields
