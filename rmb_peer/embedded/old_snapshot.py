"""Converts a snapshot (RDB file) of Valkey 9.0 that Valkey 9.1.2 rejects. This module does no I/O.

Both have the same RDB version, but in a listpack, 9.0 stores a value of 16,378 or 2,097,146 bytes with one more byte.
"""

from collections.abc import Iterator
from mmap import mmap
from typing import NamedTuple

from rmb_peer.store.dump_payload import MALFORMED, PLAIN_NODE, Reader, listpack
from rmb_peer.store.dump_stream import STREAM_TYPES, read_stream

_HEADER_BYTES = 9
_CHECKSUM_BYTES = 8
_END = 0xFF
_LIST = 18

_ONE = (0, 11, 16, 17, 20)
"""The RDB types that are stored as one string. Their listpacks hold only short values."""

_COUNTED = {2: "s", 4: "ss", 5: "s8", 22: "ss8"}
"""The parts of each element, by RDB type: a string, a number, or that many bytes."""

_OPCODES = {0xF5: "s", 0xF8: "n", 0xF9: "1", 0xFA: "ss", 0xFB: "nn", 0xFC: "8", 0xFE: "n"}
"""The parts of each record that is no key, such as an expiry time."""


class Patch(NamedTuple):
    """New bytes for a range of a file."""

    start: int
    end: int
    data: bytes


def snapshot_patches(snapshot: bytes | mmap) -> list[Patch]:
    """Return the patches in order; none if the snapshot has no such value.

    Raises:
        ValueError: the snapshot is damaged, or has a record that an embedded server does not write.
    """
    reader = Reader(snapshot, _HEADER_BYTES)
    patches: list[Patch] = []
    while (kind := reader.byte()) != _END:
        if kind in _OPCODES:
            _skip(reader, _OPCODES[kind])
        else:
            _skip(reader, "s")  # the key
            patches += _value_patches(reader, kind)
    no_checksum = Patch(reader.at, reader.at + _CHECKSUM_BYTES, bytes(_CHECKSUM_BYTES))
    reader.read(_CHECKSUM_BYTES)
    reader.finish()
    return [*patches, no_checksum] if patches else []


def _value_patches(reader: Reader, kind: int) -> Iterator[Patch]:
    if kind in _ONE:
        _skip(reader, "s")
    elif kind in _COUNTED:
        for _ in range(reader.length()):
            _skip(reader, _COUNTED[kind])
    elif kind == _LIST:
        for _ in range(reader.length()):
            if reader.length() == PLAIN_NODE:
                _skip(reader, "s")
            else:
                yield from _node_patches(reader)
    elif kind in STREAM_TYPES:
        nodes = reader.fork()
        read_stream(reader, kind)
        for _ in range(nodes.length()):
            _skip(nodes, "s")  # the first id
            yield from _node_patches(nodes)
    else:
        raise ValueError(MALFORMED)


def _skip(reader: Reader, parts: str) -> None:
    for part in parts:
        if part == "s":
            reader.string(skip=True)
        elif part == "n":
            reader.length()
        else:
            reader.read(int(part))


def _node_patches(reader: Reader) -> Iterator[Patch]:
    start, node = reader.at, reader.string()
    padding: list[int] = []
    listpack(node, padding)
    if padding:
        new = bytearray(node)
        for at in reversed(padding):
            new[at : at + 2] = b"\x7f"  # without the zero byte, the next one is first, and lacks the top bit
        new[:4] = len(new).to_bytes(4, "little")
        yield Patch(start, reader.at, b"\x80" + len(new).to_bytes(4) + new)
