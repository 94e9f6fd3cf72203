"""The backup file format: a JSON header line, any files, all keys with their values, and a SHA-256 digest.

A backup is renamed into place only after it has been written and verified.
"""

import hashlib
import json
import os
import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import BinaryIO, NamedTuple

from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.output_files import check_output, replacing
from rmb_peer.store.dump_payload import string_of

MARK = "rmb-backup"
VERSION = 1
"""Version of the backup file format."""

VERSION_WITH_FILES = 2
"""Version of a backup that also has files. A reader that lacks files rejects it, and so cannot restore only a part."""

_FILE_PART = 2**64 - 2
"""The special expiry time of an entry that holds a file's name and its next bytes."""

_HEADER_BYTES_MAX = 4096
_ENTRY = struct.Struct(">IQQ")
"""The binary header of each Redis key in a backup file.

It holds the key length, the value length, and the expiry time in Unix milliseconds (0 for none).
"""

_KEY_BYTES_MAX = 512 * 1024 * 1024
_EXPIRES_MS_MAX = 2**63 - 1
"""The largest expiry time that Redis accepts, in Unix milliseconds."""

_CHUNK_BYTES = 1024 * 1024

_END = 0xFFFF_FFFF
"""The special key length that marks the end of a backup's entries; the entry count and the digest follow it."""


class BackupBad(LocalError):
    """A file that is not a valid backup, or is damaged."""


@dataclass(frozen=True, slots=True)
class Header:
    """The metadata in the first line of a backup.

    Attributes:
        of: `gateway` or `relay`.
        format: the data format version, see `data_format`.
        release: the release that wrote the backup.
        made_at: the creation time, in ISO 8601.
        server: the Redis version, quoted when a restore is rejected.
    """

    of: str
    format: int
    release: str
    made_at: str
    server: str


class Entry(NamedTuple):
    """One Redis key in a backup, with its value in DUMP format and its expiry time."""

    key: bytes
    value: bytes
    expires_ms: int = 0


class ArchiveWriter:
    """A writer that appends Redis keys with their values (entries) to a backup file, and computes the file's SHA-256.

    Attributes:
        entries: the number of entries written so far.
    """

    def __init__(self, file: BinaryIO) -> None:
        self.entries = 0
        self._file = file
        self._digest = hashlib.sha256()

    def write(self, data: bytes) -> None:
        """Append bytes to the backup file, and include them in the SHA-256 checksum that ends the file."""
        self._digest.update(data)
        self._file.write(data)

    def add(self, entry: Entry) -> None:
        """Append one Redis key, with its value and expiry time, to the backup file."""
        self.write(_ENTRY.pack(len(entry.key), len(entry.value), entry.expires_ms) + entry.key)
        self.write(entry.value)
        self.entries += 1

    def end(self) -> None:
        """Finish the backup file: write the end marker, the number of Redis keys in it, and its SHA-256 checksum."""
        self.write(_ENTRY.pack(_END, self.entries, 0))
        self._file.write(self._digest.digest())


@contextmanager
def new_archive(path: Path, header: Header, *, files: Mapping[str, BinaryIO] | None = None) -> Iterator[ArchiveWriter]:
    """Yield a writer for a new backup file that only the file's owner can read. It begins with `files`, by name.

    When the block ends, the file is verified and then atomically moved to `path`.

    Raises:
        BackupBad: the written file failed verification.
        OSError: the file cannot be written, or `path` is a file of another kind.
    """
    check_output(path, f"a backup of a {header.of}", lambda old: backup_of(old) == header.of)
    with replacing(path) as part:
        with part.open("wb") as file:
            writer = ArchiveWriter(file)
            version = VERSION_WITH_FILES if files else VERSION
            writer.write(json.dumps({MARK: version, **asdict(header)}).encode() + b"\n")
            for name, source in (files or {}).items():
                while data := source.read(_CHUNK_BYTES):
                    writer.write(_ENTRY.pack(len(name.encode()), len(data), _FILE_PART) + name.encode() + data)
            yield writer
            writer.end()
        check_archive(part)


def backup_of(path: Path) -> str | None:
    """Return what a file is a backup of: `gateway` or `relay`. Return `None` if it has no backup header.

    Only the header is read, so this also works for a damaged backup or one in a newer format.
    """
    with path.open("rb") as file:
        try:
            first = json.loads(file.readline(_HEADER_BYTES_MAX))
        except (ValueError, RecursionError):
            return None
    return str(first.get("of")) if isinstance(first, dict) and MARK in first else None


def check_archive(path: Path, on_key: Callable[[bytes], None] = lambda key: None) -> tuple[Header, int]:
    """Verify a whole backup, and return its header and key count. Values are not held in memory.

    Args:
        path: the backup file.
        on_key: called with each key, before the digest is verified.

    Raises:
        BackupBad: the file is not a backup, or is damaged.
        OSError: the file cannot be read.
    """
    with path.open("rb") as file:
        header = _read_header(file, path)
        count = 0
        for entry in _entries(file, path, with_values=False):
            on_key(entry.key)
            count += 1
        return header, count


def entries_of(path: Path) -> Iterator[Entry]:
    """Yield each Redis key in a backup file, with its value and expiry time.

    Call `check_archive` first, because this function detects damage only at the end of the file.

    Raises:
        BackupBad, OSError: as in `check_archive`.
    """
    with path.open("rb") as file:
        _read_header(file, path)
        yield from _entries(file, path)


@contextmanager
def file_parts(path: Path) -> Iterator[Iterator[tuple[str, bytes]]]:
    """Open a backup, and yield an iterator over the parts of its files, each with the file's name.

    Raises:
        BackupBad, OSError: as in `entries_of`.
    """
    with path.open("rb") as file:
        _read_header(file, path)
        yield ((part.key.decode(errors="replace"), part.value) for part in _entries(file, path, of_files=True))


def strings_of(path: Path, *keys: str) -> list[bytes | None]:
    """Return the values of Redis strings in a backup; `None` for each that is missing, or lost to damage."""
    found: dict[bytes, bytes | None] = dict.fromkeys(key.encode() for key in keys)
    with suppress(BackupBad):
        for entry in entries_of(path):
            if entry.key in found:
                with suppress(ValueError):
                    found[entry.key] = string_of(entry.value)
    return list(found.values())


def _read_header(file: BinaryIO, path: Path) -> Header:
    try:
        metadata = json.loads(file.readline(_HEADER_BYTES_MAX))
        version = metadata.pop(MARK)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        raise BackupBad(f"{path} is not a backup of a gateway or relay") from None
    if version not in (VERSION, VERSION_WITH_FILES):
        release = printable(metadata["release"][:40]) if isinstance(metadata.get("release"), str) else "unknown"
        raise BackupBad(f"{path} was written by release {release}: restore it with that release or a later one")
    for field in fields(Header):
        if field.name not in metadata:
            raise BackupBad(f"{path} is damaged: its first line lacks {field.name!r}")
        value = metadata[field.name]
        if type(value) is not field.type or not str(value).isprintable():
            expected = "an integer" if field.type is int else "text without control characters"
            raise BackupBad(f"{path} is damaged: {field.name!r} in its first line must be {expected}")
    return Header(**{field.name: metadata[field.name] for field in fields(Header)})


def _entries(file: BinaryIO, path: Path, *, with_values: bool = True, of_files: bool = False) -> Iterator[Entry]:
    size = os.fstat(file.fileno()).st_size
    start = file.tell()
    file.seek(0)
    digest = hashlib.sha256(file.read(start))
    count = 0

    def read(length: int) -> bytes:
        data = file.read(length) if length <= size - file.tell() else b""
        if len(data) < length:
            raise BackupBad(f"{path} is not complete: it ends after {count} keys")
        return data

    while True:
        head = read(_ENTRY.size)
        digest.update(head)
        key_bytes, value_bytes, expires_ms = _ENTRY.unpack(head)
        if key_bytes == _END:
            if value_bytes != count or read(digest.digest_size) != digest.digest():
                raise BackupBad(f"{path} is damaged: its content does not match its digest")
            return
        is_file = expires_ms == _FILE_PART
        if key_bytes > _KEY_BYTES_MAX or (value_bytes > _CHUNK_BYTES if is_file else expires_ms > _EXPIRES_MS_MAX):
            raise BackupBad(f"{path} is damaged: key {count + 1} has an impossible length or expiry time")
        key = read(key_bytes)
        value = b""
        digest.update(key)
        if with_values and is_file == of_files:
            value = read(value_bytes)
            digest.update(value)
        else:
            for offset in range(0, value_bytes, _CHUNK_BYTES):
                digest.update(read(min(_CHUNK_BYTES, value_bytes - offset)))
        count += not is_file
        if is_file == of_files:
            yield Entry(key, value, expires_ms)
