"""Turns a DUMP payload into the ordinary commands that write its value. No I/O.

RESTORE is no way to move a value: servers with the same RDB version differ in their encodings, and one can accept a
value that later crashes it. Only a type that an application has brought along, such as a module's, still needs it.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from rmb_peer.store.dump_payload import MALFORMED, PLAIN_NODE, Item, Reader, intset, listpack, value_reader, ziplist
from rmb_peer.store.dump_stream import STREAM_TYPES, Group, Id, Stream, read_stream

ITEMS_MAX = 1000
ITEMS_BYTES = 1024 * 1024
"""A command takes no further elements once it has this many, or this many bytes."""

_STRING = 0


class Command(NamedTuple):
    """A Redis command.

    Attributes:
        name: the command, with its subcommand.
        arguments: the key and what follows it.
        is_optional: it only sets statistics, and Redis 6.2 rejects it.
        reply: the right reply, for a command that would do harm if the client library sent it twice.
    """

    name: str
    arguments: tuple[Item, ...]
    is_optional: bool = False
    reply: int | None = None

    @property
    def size(self) -> int:
        """The approximate number of bytes that the command takes in memory."""
        return sum(map(_size, self.arguments))


def is_list(payload: bytes) -> bool:
    """Return whether a payload holds a list."""
    return payload[0] in _COLLECTIONS and _COLLECTIONS[payload[0]][0] == "RPUSH"


def commands_for(key: bytes, payload: bytes) -> Iterator[Command]:
    """Yield the commands that replace `key` with the value in `payload`.

    Raises:
        ValueError: the payload is malformed.
    """
    reader = value_reader(payload)
    kind = payload[0]
    if kind == _STRING:
        yield Command("SET", (key, reader.string()))
    elif kind in _COLLECTIONS:
        name, read = _COLLECTIONS[kind]
        yield Command("UNLINK", (key,))
        yield from _collection(name, key, read(reader))
    elif kind in STREAM_TYPES and (stream := read_stream(reader, kind)):
        yield Command("UNLINK", (key,))
        yield from _stream(key, stream)
    else:
        yield Command("RESTORE", (key, 0, payload, b"REPLACE"))
        return
    reader.finish()


def _size(item: Item) -> int:
    return 40 if isinstance(item, int) else 40 + len(item)


def _collection(name: str, key: bytes, items: Iterable[Item]) -> Iterator[Command]:
    count = 0
    for part in _parts(items):
        count += len(part)
        if name in ("HSET", "ZADD") and len(part) % 2:
            raise ValueError(MALFORMED)
        if name == "ZADD":  # it takes the score first
            part[::2], part[1::2] = part[1::2], part[::2]
        yield Command(name, (key, *part), reply=count if name == "RPUSH" else None)


def _parts(items: Iterable[Item]) -> Iterator[list[Item]]:
    """Split `items` for several commands, but never within a pair."""
    part: list[Item] = []
    size = 0
    for item in items:
        part.append(item)
        size += _size(item)
        if (size >= ITEMS_BYTES or len(part) >= ITEMS_MAX) and len(part) % 2 == 0:
            yield part
            part, size = [], 0
    if part:
        yield part


def _stream(key: bytes, stream: Stream) -> Iterator[Command]:
    # An entry can be pending although it is deleted. XCLAIM needs it, so it is added, and deleted afterwards.
    pending = sorted({one.id for group in stream.groups for owned in group.consumers.values() for one in owned})
    stand_ins: Iterator[tuple[Id, list[Item]]] = ((entry_id, []) for entry_id in pending)
    deleted = []
    is_empty = True
    for entry_id, same in groupby(heapq.merge(stream.entries, stand_ins, key=itemgetter(0)), itemgetter(0)):
        _, fields = next(same)
        if not fields:
            deleted.append(entry_id)
        is_empty = False
        yield Command("XADD", (key, _text(entry_id), *(fields or (b"", b""))))
    if is_empty:
        yield Command("XADD", (key, b"MAXLEN", 0, b"0-1", b"", b""))
    for group in stream.groups:
        yield from _group(key, group)
    for entry_id in deleted:
        yield Command("XDEL", (key, _text(entry_id)))
    last = (key, _text(stream.last_id))
    yield Command("XSETID", last)
    if stream.counters:
        deleted_id, added = stream.counters
        yield Command("XSETID", (*last, b"ENTRIESADDED", added, b"MAXDELETEDID", _text(deleted_id)), is_optional=True)
    for group in stream.groups:  # last, because a server limits this count to the entries added
        if group.entries_read is not None:
            position = (key, group.name, _text(group.last_id), b"ENTRIESREAD", group.entries_read)
            yield Command("XGROUP SETID", position, is_optional=True)


def _group(key: bytes, group: Group) -> Iterator[Command]:
    yield Command("XGROUP CREATE", (key, group.name, _text(group.last_id)))
    for consumer, owned in group.consumers.items():
        yield Command("XGROUP CREATECONSUMER", (key, group.name, consumer))
        for one in owned:
            state = (b"TIME", one.delivered_ms, b"RETRYCOUNT", one.deliveries, b"FORCE", b"JUSTID")
            yield Command("XCLAIM", (key, group.name, consumer, 0, _text(one.id), *state))


def _text(entry_id: Id) -> bytes:
    return b"%d-%d" % entry_id


def _strings(reader: Reader) -> Iterator[Item]:
    return (reader.string() for _ in range(reader.length()))


def _pairs(reader: Reader) -> Iterator[Item]:
    return (reader.string() for _ in range(2 * reader.length()))


def _scored(reader: Reader) -> Iterator[Item]:
    for _ in range(reader.length()):
        yield reader.string()
        yield repr(reader.double()).encode()


def _ziplist_nodes(reader: Reader) -> Iterator[Item]:
    for _ in range(reader.length()):
        yield from ziplist(reader.string())


def _listpack_nodes(reader: Reader) -> Iterator[Item]:
    for _ in range(reader.length()):
        container, node = reader.length(), reader.string()
        yield from [node] if container == PLAIN_NODE else listpack(node)


_COLLECTIONS: dict[int, tuple[str, Callable[[Reader], Iterable[Item]]]] = {
    2: ("SADD", _strings),
    4: ("HSET", _pairs),
    5: ("ZADD", _scored),
    11: ("SADD", lambda reader: intset(reader.string())),
    12: ("ZADD", lambda reader: ziplist(reader.string())),
    13: ("HSET", lambda reader: ziplist(reader.string())),
    14: ("RPUSH", _ziplist_nodes),
    16: ("HSET", lambda reader: listpack(reader.string())),
    17: ("ZADD", lambda reader: listpack(reader.string())),
    18: ("RPUSH", _listpack_nodes),
    20: ("SADD", lambda reader: listpack(reader.string())),
}
"""The command and the reader for each RDB type of a collection that Redis 6.2 and later servers write."""
