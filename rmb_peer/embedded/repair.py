"""Repairs the append-only files of a stopped Valkey. Only `drop_damage` drops data, and only an operator runs it."""

import mmap
import os
import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rmb_peer.embedded.damage import Damage, find_damage, gap_patches
from rmb_peer.embedded.old_snapshot import snapshot_patches
from rmb_peer.runtime.files.disk_sync import sync_file
from rmb_peer.runtime.files.output_files import replacing

MANIFEST = "appendonly.aof.manifest"

_LISTED = rb"(?m)^file ([\w.]+) seq \d+ type %s\b"
_VALKEY_9 = b"VALKEY080"

_BLOCK_BYTES = 64 * 1024


def incremental_files(directory: Path) -> list[Path]:
    """Return the files with the writes since the last compaction, oldest first."""
    return _listed_files(directory, b"i")


def _listed_files(directory: Path, kind: bytes) -> list[Path]:
    try:
        names = re.findall(_LISTED % kind, (directory / MANIFEST).read_bytes())
    except OSError:
        return []  # a first start, or a problem that the server reports
    paths = (directory / name.decode() for name in names)
    return [path for path in paths if path.is_file() and not path.is_symlink()]


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    with os.fdopen(os.open(path, os.O_RDWR | os.O_NOFOLLOW), "r+b") as file:
        yield file.fileno()


def trim_zeros(directory: Path) -> int:
    """Remove the zero bytes at the end of the newest file, and return their number.

    A power cut leaves them on file systems that store a file's size before its content. Every command ends with a
    line break, so no complete one is affected.
    """
    if not (paths := incremental_files(directory)):
        return 0
    with _opened(paths[-1]) as descriptor:
        size = end = os.fstat(descriptor).st_size
        while end:
            start = max(0, end - _BLOCK_BYTES)
            end = start + len(os.pread(descriptor, end - start, start).rstrip(b"\0"))
            if end > start:
                break
        if end < size:
            os.ftruncate(descriptor, end)
        return size - end


def convert_old_snapshot(directory: Path, *, is_foreign: bool = False) -> Path | None:
    """Replace the last compaction's snapshot if it has the encoding of Valkey 9.0.

    Return its path, or `None` if it has not. If its server `is_foreign`, that may be older and need the old encoding.
    Then only a snapshot of Valkey 9 is converted, and the result is the name under which the original stays.
    """
    for path in (path for path in _listed_files(directory, b"b") if path.stat().st_size):
        with _opened(path) as descriptor, mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ) as data:
            try:
                patches = snapshot_patches(data)
            except ValueError:
                return None  # the server's own error describes the damage
            if patches and (not is_foreign or data[: len(_VALKEY_9)] == _VALKEY_9):
                original = _name_of_original(path) if is_foreign else path
                with replacing(path) as new, new.open("wb") as file, memoryview(data) as old:
                    at = 0
                    for patch in patches:
                        file.write(old[at : patch.start])
                        file.write(patch.data)
                        at = patch.end
                    if is_foreign:
                        original.hardlink_to(path)
                return original
    return None


def _name_of_original(path: Path) -> Path:
    return path.with_name(f"{path.name}.before-repair-{secrets.token_hex(4)}")


def damaged_files(directory: Path) -> dict[Path, list[Damage]]:
    """Return the damage in each file that has any."""
    paths = incremental_files(directory)
    found = {}
    for path in (path for path in paths if path.stat().st_size):
        with _opened(path) as descriptor, mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ) as data:
            found[path] = list(find_damage(data, is_newest=path == paths[-1]))
    return {path: damage for path, damage in found.items() if damage}


def close_gap(path: Path, gap: Damage) -> None:
    """Make a gap loadable in place, since a full disk has no room for a copy."""
    patches = list(gap_patches(gap))
    with _opened(path) as descriptor:
        for offset, patch in patches:
            for edge in (offset, offset + len(patch) - 1):
                os.pwrite(descriptor, os.pread(descriptor, 1, edge), edge)  # a full disk fails before any change
        for offset, patch in patches:
            os.pwrite(descriptor, patch, offset)
        sync_file(descriptor)


def describe_loss(path: Path, damage: list[Damage]) -> str:
    """Return what `drop_damage` would drop from a file, or an empty string if the file has only a gap."""
    if not (lost := [part for part in damage if not part.is_gap]):
        return ""
    lost_bytes = sum(part.end - part.start for part in lost)
    return f"{lost_bytes} of the {path.stat().st_size} bytes of {path.name}, the first at offset {lost[0].start}"


def drop_damage(path: Path, damage: list[Damage]) -> Path:
    """Replace a file with its whole transactions, and return the original's new name."""
    original = _name_of_original(path)
    starts = [0, *(part.end for part in damage)]
    ends = [*(part.start for part in damage), path.stat().st_size]
    with _opened(path) as descriptor, replacing(path) as new, new.open("wb") as file:
        for start, end in zip(starts, ends, strict=True):
            for offset in range(start, end, _BLOCK_BYTES):
                file.write(os.pread(descriptor, min(_BLOCK_BYTES, end - offset), offset))
        original.hardlink_to(path)
    return original
