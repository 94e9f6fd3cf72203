"""The block format of journal files. Each write appends one block.

A block has a magic marker, a length, the previous block's hash, a body and a hash of all that. This distinguishes a
torn write from disk corruption.
"""

import io
import os
from collections.abc import Iterable
from pathlib import Path
from struct import Struct
from typing import IO, NamedTuple

from blake3 import blake3

from rmb_peer.runtime.files.disk_sync import sync_file
from rmb_peer.runtime.files.output_files import replacing

HASH_BYTES = 16
NO_HASH = bytes(HASH_BYTES)
_HEAD = Struct(f"<4sI{HASH_BYTES}s")
_MARK = b"px1\n"
_CHUNK_BYTES = 8 << 20
_SEARCH_FACTOR = 16


class Block(NamedTuple):
    """One write to the write-ahead log (a block), read back with its hash verified.

    `before` is the hash of the previous block.
    """

    before: bytes
    body: bytes
    digest: bytes


def pack(before: bytes, body: bytes) -> bytes:
    """Encode `body` as a block, the unit in which the write-ahead log is written: header, body and a hash of both.

    `before` is the hash of the previous block, and is stored in the header.
    """
    head = _HEAD.pack(_MARK, len(body), before)
    return b"".join((head, body, blake3(head).update(body).digest(HASH_BYTES)))


def read_block(file: IO[bytes]) -> Block | None:
    """Read the next block. Return None at EOF, or if the block is incomplete or corrupt."""
    head = file.read(_HEAD.size)
    if len(head) < _HEAD.size or not head.startswith(_MARK):
        return None
    _, length, before = _HEAD.unpack(head)
    body = read_up_to(file, length)
    digest = file.read(HASH_BYTES)
    return Block(before, body, digest) if blake3(head).update(body).digest(length=HASH_BYTES) == digest else None


def read_up_to(file: IO[bytes], size: int) -> bytes:
    """Read at most `size` bytes. Unlike `read`, allocate only as much as the file really holds."""
    if size <= _CHUNK_BYTES:
        return file.read(size)
    data = io.BytesIO()
    while chunk := file.read(min(size - data.tell(), _CHUNK_BYTES)):
        data.write(chunk)
    return data.getvalue()


def has_block(data: bytes) -> bool:
    """Return whether `data` may contain an intact journal block, at any offset.

    The search time is limited. If there are too many false block headers to check, assume that there is a block and
    return True.
    """
    file = io.BytesIO(data)
    offset = -1
    budget = _SEARCH_FACTOR * len(data)
    while 0 <= (offset := data.find(_MARK, offset + 1)) <= len(data) - _HEAD.size:
        length = _HEAD.unpack_from(data, offset)[1]
        if length <= len(data) - offset:
            file.seek(offset)
            budget -= length
            if budget < 0 or read_block(file) is not None:
                return True
    return False


def write_all(file: int, data: bytes) -> None:
    """Write all of `data` to a file descriptor, continuing after short writes."""
    view = memoryview(data)
    while view:
        view = view[os.write(file, view) :]


def write_durably(path: Path, parts: Iterable[bytes]) -> None:
    """Write a file atomically, and fsync both the file and its directory."""
    with replacing(path) as new, new.open("wb", buffering=0) as file:
        for part in parts:
            write_all(file.fileno(), part)


def sync_path(path: Path) -> None:
    """Flush a file or a directory to disk with fsync."""
    file = os.open(path, os.O_RDONLY)
    try:
        sync_file(file)
    finally:
        os.close(file)
