"""Backup and restore of a px member. A backup is a ZIP file with a crash-consistent copy of its on-disk log."""

import os
import tempfile
import time
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import IO

from rmb_peer.px.recovery import Recovery
from rmb_peer.px.settings import Settings
from rmb_peer.px.storage.blocks import HASH_BYTES, sync_path
from rmb_peer.px.storage.data_directory import IDENTITY
from rmb_peer.px.storage.file_sets import new_directory
from rmb_peer.px.storage.reader import NUMBERED, SEGMENT, SNAPSHOT, Archive, JournalError, file_name
from rmb_peer.px.storage.verify import Content, check, recovered_from
from rmb_peer.px.storage.writer import ROOM_BYTES, Journal
from rmb_peer.runtime.display.progress import progress
from rmb_peer.runtime.files.directory_owner import as_owner
from rmb_peer.runtime.files.git_ignore import DATA
from rmb_peer.runtime.files.output_files import check_file_name, replacing

COPY_BYTES = 1 << 20
ATTEMPTS = 20
AGAIN_S = 0.5

EXPANSION_MAX = 20
EXPANSION_FREE_BYTES = 16 << 20
"""Limits on the unpacked size of a backup, as protection against ZIP bombs.

A backup may unpack to `EXPANSION_MAX` times its size, or to `EXPANSION_FREE_BYTES` bytes if that is more.
"""


def back_up(folder: Path, target: Path, number_min: int | None) -> Content:
    """Copy a member's journal (its on-disk log), which may be in use, into a backup file, and verify the copy.

    The file is written atomically. Return a summary of the backup's content.

    Args:
        folder: the data directory.
        target: the backup file. An existing backup is replaced only by its own cluster, and with `number_min`.
        number_min: the number of the last committed message, which the backup must contain; None if unknown.

    Raises:
        JournalError, OSError, ValueError: no backup was written.
    """
    with as_owner(folder):
        if not Archive(folder).identity().cluster:
            raise JournalError(f"{folder} is not part of a cluster yet: there is nothing to back up")
    check_file_name(target)
    if target.exists() and not (target.is_file() and zipfile.is_zipfile(target) and _names_identity(target)):
        raise ValueError(f"{target} exists and is not a px backup; choose another name")
    if target.exists() and number_min is None:
        raise JournalError(
            f"{target} was not replaced: a member without a majority may be behind that backup; choose another name"
        )
    if not target.parent.is_dir():
        raise ValueError(f"the directory {target.parent} does not exist")
    with replacing(target) as new:
        for _ in range(ATTEMPTS):
            try:
                _pack(folder, new)
            except FileNotFoundError:
                continue  # the log was truncated between listing and opening
            if (content := check_backup(new)).last >= (number_min or 0):
                if target.exists():
                    _check_same_cluster(target, new)
                return content
            time.sleep(AGAIN_S)
        raise JournalError(
            f"{folder} does not hold message {number_min} yet: `px status` shows whether its disk is full"
        )


def _check_same_cluster(old: Path, new: Path) -> None:
    """Raise `JournalError` unless `new` is of the cluster of `old`, or of one recovered with all its messages."""
    with _opened(old) as backup:
        cluster = Archive(zipfile.Path(backup)).identity().cluster
    with _opened(new) as backup:
        if Archive(zipfile.Path(backup)).identity().cluster == cluster:
            return
        kept = recovered_from(zipfile.Path(backup)).get(cluster)
    if kept is None or kept < check_backup(old).last:
        raise JournalError(
            f"{old} was not replaced, because it is the backup of another cluster, {cluster}. If this cluster has "
            "lost its data, restore that backup. Otherwise choose another name, or move the file away"
        )


def _names_identity(path: Path) -> bool:
    with _opened(path) as backup:
        return IDENTITY in backup.namelist()


def _pack(folder: Path, target: Path) -> None:
    # List snapshots first: each is written after its segment was created.
    names = [IDENTITY, *(file_name(n, kind) for kind in (SNAPSHOT, SEGMENT) for n in Archive(folder).numbered(kind))]
    with ExitStack() as stack:
        with as_owner(folder):
            files = {name: stack.enter_context((folder / name).open("rb")) for name in names}
        sizes = {name: os.fstat(file.fileno()).st_size for name, file in files.items()}
        sizes[names[-1]] = _written_bytes(files[names[-1]], sizes[names[-1]])
        advance = stack.enter_context(progress("copying", sum(sizes.values()), True))
        backup = stack.enter_context(zipfile.ZipFile(target, "w"))
        for name, file in files.items():
            with backup.open(name, "w", force_zip64=True) as copy:
                _copy(file, copy, sizes[name], advance)


def _written_bytes(segment: IO[bytes], size: int) -> int:
    """Return the size of a journal segment file without the preallocated zeros at its end.

    A backup must not copy that space, because concurrent writes may fill it during the copy.
    """
    begin = max(0, size - ROOM_BYTES)
    written = os.pread(segment.fileno(), size - begin, begin).rstrip(b"\0")
    return min(size, begin + len(written) + HASH_BYTES)  # a hash may end with zeros


def check_backup(path: Path) -> Content:
    """Verify the integrity of a backup file, and return a summary of its content."""
    with _opened(path) as backup, progress("checking", path.stat().st_size, True) as advance:
        return check(zipfile.Path(backup), advance)


def check_folder(folder: Path) -> Content:
    """Verify the integrity of a stopped member's data directory, and return a summary of its content."""
    with as_owner(folder), closing(Journal(folder)):
        size = sum(path.stat().st_size for path in folder.glob(f"*.{SEGMENT}"))
        with progress("checking", size, True) as advance:
            return check(folder, advance)


def restore(settings: Settings, source: Path) -> tuple[str, int]:
    """Create a new cluster from any member's backup, with this member as its only voter.

    Returns:
        the new cluster id and the last message number.

    Raises:
        JournalError, OSError, ValueError: nothing was restored.
    """
    folder = settings.data
    if any(folder.glob(f"*.{SEGMENT}")) or (folder / IDENTITY).exists():
        raise ValueError(f"{folder} holds a journal; stop the member and move that away first, nothing is overwritten")
    check_backup(source)
    with (
        _opened(source) as backup,
        as_owner(folder),
        new_directory(folder, 0o700, DATA),
        tempfile.TemporaryDirectory(dir=folder, prefix=".restoring.") as scratch,  # the directory may be a mount point
    ):
        _unpack(backup, Path(scratch))
        with closing(Journal(Path(scratch))) as journal:
            recovery = Recovery(journal)
            cluster = recovery.carry_out(settings.name, (peer.name for peer in settings.peers))
        _move_files(Path(scratch), folder)
    sync_path(folder.parent)
    return cluster, recovery.last


def _move_files(source: Path, folder: Path) -> None:
    """Move a restored member's files from `source` to its data directory `folder`. On failure, delete the files already
    moved.

    The file that holds the member's identity is moved last.
    """
    with ExitStack() as undo:
        for path in sorted(source.iterdir(), key=lambda path: path.name == IDENTITY):
            sync_path(path)
            undo.callback(path.replace(folder / path.name).unlink)
            sync_path(folder)
        undo.pop_all()


def _unpack(backup: zipfile.ZipFile, folder: Path) -> None:
    with progress("copying", sum(info.file_size for info in backup.infolist()), True) as advance:
        for info in backup.infolist():
            (folder / info.filename).touch(0o600)
            with backup.open(info) as file, (folder / info.filename).open("wb") as copy:
                _copy(file, copy, info.file_size, advance)


@contextmanager
def _opened(path: Path) -> Iterator[zipfile.ZipFile]:
    """Open a backup's ZIP file and yield it.

    The archive's file list is reduced to the member's log files and its identity file. Their unpacked sizes are checked
    first, to reject a ZIP bomb.
    """
    try:
        with zipfile.ZipFile(path) as backup:
            backup.filelist = [
                info for info in backup.filelist if info.filename == IDENTITY or NUMBERED.fullmatch(info.filename)
            ]
            _check_sizes(path, backup.filelist)
            yield backup
    except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, UnicodeDecodeError) as error:
        raise JournalError(f"{path} is not a px backup, or is damaged ({error})") from None


def _check_sizes(path: Path, files: list[zipfile.ZipInfo]) -> None:
    remedy = "if you trust it, repack it without compression (zip -0)"
    if any(info.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED) for info in files):
        raise JournalError(f"{path} uses a compression method other than deflate; {remedy}")
    size = sum(info.file_size for info in files)
    if size > max(EXPANSION_FREE_BYTES, EXPANSION_MAX * path.stat().st_size):
        raise JournalError(f"{path} unpacks to {size} bytes, more than {EXPANSION_MAX} times its size; {remedy}")


def _copy(source: IO[bytes], target: IO[bytes], size: int, advance: Callable[[int], None]) -> None:
    while chunk := source.read(min(size, COPY_BYTES)):
        target.write(chunk)
        size -= len(chunk)
        advance(len(chunk))
