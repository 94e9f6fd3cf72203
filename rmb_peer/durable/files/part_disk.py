"""What the receiver does on the disk with the files in `parts`. All functions block."""

import os
import shutil
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from rmb_peer.durable.files.folder import Folder, synced_hash
from rmb_peer.durable.files.partial import EXPIRED_S, Part, PartId
from rmb_peer.runtime.files.output_files import sync_directory
from rmb_peer.runtime.files.writers import has_writer

_MODE = 0o640


def found(folder: Folder) -> Iterator[tuple[PartId, str, int, int]]:
    """Yield the id, name, stored bytes and end of each file. Up to 0.11.0, its time was the end of `keep`."""
    for path in folder.parts.iterdir():
        if parsed := PartId.parse(path.name):
            (one, until_s), status = parsed, path.stat()
            yield one, path.name, min(status.st_size, one.size_bytes), until_s or int(status.st_mtime) + EXPIRED_S


def append(folder: Folder, writes: Sequence[tuple[Part, bytes]], claim_bytes: int, promised_bytes: int) -> None:
    """Write at the ends of files. If somebody has shortened one, only note its size. See also `Folder.claim`."""
    if claim_bytes:
        folder.claim(claim_bytes, claim_bytes + promised_bytes)
    for part, data in writes:
        path = f"{folder.parts}/{part.name}"
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, _MODE)
        try:
            if not part.stored_bytes and not part.is_one_piece:  # a disk without hard links must fail now
                with suppress(FileExistsError):
                    os.link(path, folder.parts / ".link")
                delete(folder, [".link"])
            size_bytes = os.fstat(descriptor).st_size
            if size_bytes >= part.stored_bytes:
                size_bytes = part.stored_bytes + os.pwrite(descriptor, data, part.stored_bytes)
            part.stored_bytes = size_bytes
        finally:
            os.close(descriptor)


def is_shared(path: Path) -> bool:
    """Return whether a worker can still change a file, or needs it as it is."""
    with path.open("rb", buffering=0) as file:
        return os.fstat(file.fileno()).st_nlink > 1 or bool(has_writer(file.fileno()))


def verify(folder: Folder, parts: Sequence[Part]) -> None:
    """Give each complete file its verdict, once it is on the disk with the mode and time that workers see."""
    for part in parts:
        path = folder.parts / part.name
        try:
            if part.is_inherited and is_shared(path):
                _unshare(path)
            part.verdict = _is_intact(path, part.id)
        except OSError as error:
            part.verdict = False if part.is_inherited else error


def link(folder: Folder, names: Sequence[tuple[str, Path]]) -> None:
    """Give files their names in `in`."""
    for name, path in names:
        with suppress(FileExistsError):
            os.link(f"{folder.parts}/{name}", path)
    sync_directory(folder.received)


def delete(folder: Folder, names: Sequence[str]) -> None:
    """Delete files. The next start finds one that stays."""
    for name in names:
        with suppress(OSError):
            (folder.parts / name).unlink()


def bytes_by_sender(folder: Folder, kept: Collection[Part]) -> Counter[int]:
    """Return the room that the received and the kept files take."""
    sizes = Counter[int]()
    with os.scandir(folder.received) as entries:
        for entry in entries:
            with suppress(ValueError, FileNotFoundError):
                sizes[int(entry.name.partition("-")[0])] += entry.stat().st_size
    for part in kept:
        with suppress(FileNotFoundError):
            status = (folder.parts / part.name).stat()
            sizes[part.id.source] += status.st_size if status.st_nlink == 1 else 0
    return sizes


def _unshare(path: Path) -> None:
    """Replace a file by a copy. A crash leaves a partial file."""
    with path.open("rb", buffering=0) as shared:
        path.unlink()
        with path.open("xb") as own:
            shutil.copyfileobj(shared, own)


def _is_intact(path: Path, one: PartId) -> bool:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fchmod(descriptor, _MODE)  # whatever the umask
        os.utime(descriptor)
        return os.fstat(descriptor).st_size == one.size_bytes and synced_hash(descriptor) == one.blake3
    finally:
        os.close(descriptor)
