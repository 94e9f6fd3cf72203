"""The journal (write-ahead log) writer: appends segments, writes snapshots and truncates old history."""

import errno
import fcntl
import logging
import os
import secrets
import shutil
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path

import orjson

from rmb_peer.px.codec import encode_checkpoint, encode_records
from rmb_peer.px.core.events import Checkpoint, Record
from rmb_peer.px.storage.blocks import HASH_BYTES, NO_HASH, pack, sync_path, write_all, write_durably
from rmb_peer.px.storage.data_directory import IDENTITY
from rmb_peer.px.storage.reader import (
    BEGINNING,
    FORMAT,
    SEGMENT,
    SNAPSHOT,
    SNAPSHOT_HEAD,
    Archive,
    Damaged,
    End,
    Identity,
    JournalError,
    Start,
    file_name,
)
from rmb_peer.runtime.files.disk_sync import sync_file
from rmb_peer.runtime.files.git_ignore import make_ignored_directory
from rmb_peer.runtime.files.unfinished_files import remove_unfinished
from rmb_peer.runtime.logs import event, get_logger

NO_ROOM = (errno.ENOSPC, errno.EDQUOT)

SMALL_BYTES = 4 << 10
ROOM_BYTES = 128 << 10
"""Thresholds for preallocating space in the write-ahead log file.

After consecutive writes smaller than `SMALL_BYTES`, the file is extended by `ROOM_BYTES` of zeros. Syncing a write into
such preallocated space is a third faster than syncing an append.
"""

_log = get_logger("px")


def new_storage_id() -> str:
    """Return a new random id for a data directory.

    It is part of the member id, so a process with a fresh directory counts as a new cluster member (DESIGN.md, R9).
    """
    return secrets.token_hex(8)


class Journal:
    """The write-ahead log of one member. Only one process at a time may have it open.

    Attributes:
        archive: a thread-safe reader for this journal.
        identity: the journal's owner.
    """

    def __init__(self, folder: Path, name: str | None = None, application: str = "") -> None:
        """Lock and open a journal, creating it if necessary. Without `name`, open an existing journal of any member.

        Raises:
            JournalError: the directory is in use by another process, or belongs to another member.
            OSError: the directory cannot be used.
        """
        self.folder = folder
        self.archive = Archive(folder)
        if name is None:
            self.archive.identity()
        make_ignored_directory(folder)
        self._lock = os.open(folder / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        self._file = -1
        self._preallocated_end = 0
        self._writing = threading.Lock()
        self._end = End(1, 0, 0, NO_HASH)
        try:
            self.identity = self._lock_directory(name, application)
        except BaseException:
            os.close(self._lock)
            raise

    def _lock_directory(self, name: str | None, application: str) -> Identity:
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise JournalError(f"{self.folder} is in use by another px; stop that one first") from None
        if name is not None and not (self.folder / IDENTITY).exists():
            if not self.archive.numbered(SEGMENT):
                self._path(1).touch(0o600)  # first, so that an identity without a segment means data loss
            self.identify(Identity(name, new_storage_id(), application=application))
            sync_path(self.folder.parent)
        identity = self.archive.identity()
        if name is not None and identity.member != name:
            raise JournalError(f"{self.folder} belongs to the member {identity.member!r}, not to {name!r}")
        if name is not None and identity.application != application:
            raise JournalError(
                f"{self.folder} was written by {identity.application or 'the command px'}, and cannot be used by "
                f"{application or 'the command px'}: each needs a cluster of its own"
            )
        return identity

    def identify(self, identity: Identity) -> None:
        """Durably replace `member.json`, the file that says which member and cluster the journal belongs to."""
        write_durably(self.folder / IDENTITY, [orjson.dumps(identity._asdict() | {"format": FORMAT})])
        self.identity = identity

    def close(self) -> None:
        """Wait for any write in progress, then close the journal and release its lock."""
        with self._writing:
            with suppress(OSError):  # otherwise the next start truncates it
                self._truncate_preallocation()
            self._switch_to(-1)
            os.close(self._lock)

    def _switch_to(self, file: int) -> None:
        if self._file >= 0:
            os.close(self._file)
        self._file = file
        self._preallocated_end = 0

    @property
    def segment_bytes(self) -> int:
        """The number of bytes written so far to the current file (segment) of the write-ahead log."""
        return self._end.end

    def is_deleted(self) -> bool:
        """Return whether the data directory was removed or moved, so that a restart would not find new writes."""
        return not (self.folder / IDENTITY).exists()

    def _path(self, segment: int, kind: str = SEGMENT) -> Path:
        return self.folder / file_name(segment, kind)

    # --- starting -----------------------------------------------------------------------------------------------------

    def read(self, *, mend: bool = True) -> Iterator[Record]:
        """Yield the member's last saved state (checkpoint) and all later records of the write-ahead log.

        With `mend`, also cut off a torn write at the end, so that new records can be appended.

        Raises:
            Damaged: the log is corrupt, so entries that this member accepted, or its promise, may be lost.
        """
        try:
            yield from self._from_last_snapshot(mend)
        except FileNotFoundError as error:
            raise Damaged(f"{error.filename} is missing") from None
        if mend:
            self.mend()

    def _from_last_snapshot(self, repair: bool) -> Iterator[Record]:
        """Return the write-ahead log's records from its newest snapshot on, or from its beginning if there is none.

        With `repair`, a damaged snapshot is renamed and the previous one is tried; without it, `Damaged` is raised.
        """
        for segment in reversed(self.archive.numbered(SNAPSHOT)):
            try:
                records = self.archive.records(self.archive.start(segment), self._reach)
                return chain([next(records)], records)
            except Damaged as damaged:
                if not repair:
                    raise
                event(_log, logging.ERROR, "a snapshot is damaged; using the previous one", reason=str(damaged))
                self._path(segment, SNAPSHOT).replace(self._path(segment, f"{SNAPSHOT}.damaged"))
        return self.archive.records(BEGINNING, self._reach)

    def go_on_from(self, checkpoint: Checkpoint) -> None:
        """Make a corrupt write-ahead log usable again, by writing the state `checkpoint` as a new snapshot.

        The old log files are cut off at the corruption; copies of them are kept as `*.damaged`.
        """
        damage = self._end
        start = self.begin_segment(checkpoint)
        self.write_snapshot(start, checkpoint)
        for segment in self.archive.numbered(SEGMENT):
            if damage.segment <= segment < start.segment:
                kept = self._path(segment, f"{SEGMENT}.damaged")
                shutil.copy(self._path(segment), kept)
                sync_path(kept)
                sync_path(self.folder)
                text = "dropping the later messages of a damaged journal; keep the copy unless another member has them"
                event(_log, logging.ERROR, text, after_message=start.number, kept_in=str(kept))
                os.truncate(self._path(segment), damage.end if segment == damage.segment else 0)

    def _reach(self, end: End) -> None:
        self._end = end

    def mend(self) -> None:
        """Prepare the write-ahead log for appending after a crash, by cutting off a partly written block at its end.

        The last intact block is written and synced again, because it may be only in the OS page cache.
        """
        segment, begin, end, _ = self._end
        self._switch_to(os.open(self._path(segment), os.O_RDWR))
        self._keep_unreadable_end()
        os.ftruncate(self._file, end)
        os.lseek(self._file, begin, os.SEEK_SET)
        write_all(self._file, os.pread(self._file, end - begin, begin))
        sync_file(self._file)
        for unfinished in self.folder.glob("*.new"):
            unfinished.unlink()
        for pattern in (IDENTITY, f"*.{SNAPSHOT}"):
            remove_unfinished(self.folder, pattern)
        sync_path(self.folder)

    def _keep_unreadable_end(self) -> None:
        """Copy what follows the last intact block, because damage to the last sector looks like a torn write."""
        path = self._path(self._end.segment)
        with path.open("rb") as file:
            file.seek(self._end.end)
            rest = file.read()
        if rest.strip(b"\0"):
            kept = path.with_suffix(f".end-{secrets.token_hex(4)}.damaged")
            write_durably(kept, [rest])
            text = "dropping the unreadable end of the journal; after a crash, this is a write that was never confirmed"
            event(_log, logging.WARNING, text, file=str(path), from_byte=self._end.end, kept_in=str(kept))

    # --- writing ------------------------------------------------------------------------------------------------------

    def append(self, records: Sequence[Record]) -> None:
        """Append records, which must not include a checkpoint, as one block, and sync it to disk.

        Raises:
            OSError: with an errno in `NO_ROOM`, nothing was written and the call can be retried. Otherwise the disk has
                failed, its content is unknown, and the process must exit.
        """
        with self._writing:
            segment, begin, size, before = self._end
            block = pack(before, encode_records(records))
            try:
                write_all(self._file, block)
            except OSError as error:
                if error.errno in NO_ROOM:
                    os.ftruncate(self._file, size)
                    os.lseek(self._file, size, os.SEEK_SET)
                raise
            end = size + len(block)
            if end > self._preallocated_end and len(block) < SMALL_BYTES and size - begin < SMALL_BYTES:
                self._preallocated_end = end + ROOM_BYTES
                with suppress(OSError):  # preallocation is optional; the sync reports a failed disk
                    os.pwrite(self._file, bytes(ROOM_BYTES), end)
            self._sync()
            self._end = End(segment, size, end, block[-HASH_BYTES:])

    def _sync(self) -> None:
        try:
            sync_file(self._file, data_only=True)
        except OSError as error:  # fatal even for ENOSPC: the next sync could succeed without the data
            raise OSError(errno.EIO, error.strerror) from None

    def _truncate_preallocation(self) -> bool:
        """Cut the preallocated zeros off the end of the current log file, and return whether there were any.

        Only the newest file of the write-ahead log may end in zeros.
        """
        had_room = self._preallocated_end > self._end.end
        if had_room:
            os.ftruncate(self._file, self._end.end)
        return had_room

    def begin_segment(self, checkpoint: Checkpoint) -> Start:
        """Start a new journal file (segment) for the records after `checkpoint`, and return its start position.

        Call `write_snapshot` afterwards to store the checkpoint. If `checkpoint.installed` is set, that call must come
        before any other write: the state did not come from this journal, and later records depend on it.
        """
        with self._writing:
            if self._truncate_preallocation():
                self._sync()
            segment = max([0, *self.archive.numbered(SEGMENT), *self.archive.numbered(SNAPSHOT)]) + 1
            self._switch_to(os.open(self._path(segment), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
            # Break the hash chain: records after an installed snapshot do not continue the previous segment.
            before = secrets.token_bytes(HASH_BYTES) if checkpoint.installed else self._end.digest
            self._end = End(segment, 0, 0, before)
            sync_path(self.folder)
            return Start(segment, checkpoint.snapshot.slot, checkpoint.snapshot.number, before)

    def write_snapshot(self, start: Start, checkpoint: Checkpoint) -> int:
        """Write the member's state `checkpoint` as the snapshot file for the log position `start`.

        Return the stored size in bytes, without the header. May run concurrently with `append`.
        """
        head = pack(start.before, SNAPSHOT_HEAD.pack(start.slot, start.number))
        body = pack(head[-HASH_BYTES:], encode_checkpoint(checkpoint))
        write_durably(self._path(start.segment, SNAPSHOT), (head, body))
        return len(body)

    def truncate(self, may_go: Callable[[int, int], bool]) -> None:
        """Delete the log files that a later snapshot replaces, oldest first. May run concurrently with `append`.

        Args:
            may_go: returns whether the files before one snapshot may be deleted, given the number of the last message
                in them and the bytes that would remain on disk. Deletion stops at the first false.
        """
        files = [
            (index, self._path(index, kind)) for kind in (SNAPSHOT, SEGMENT) for index in self.archive.numbered(kind)
        ]
        end = self._end
        stats = {path: path.stat() for _, path in files}
        growing = stats.get(self._path(end.segment)) if self._file >= 0 else None
        room_bytes = growing.st_size - end.end if growing else 0
        for start in self.archive.starts():
            older = {path: stats.pop(path) for index, path in files if index < start.segment and path in stats}
            if older:
                if not may_go(start.number, sum(stat.st_size for stat in stats.values()) - room_bytes):
                    return
                sync_path(self.folder)  # make the snapshot's directory entry durable first
                for path in older:
                    path.unlink()
