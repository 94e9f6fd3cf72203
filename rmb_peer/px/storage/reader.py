"""Reader for a journal in a backup or a data directory, which may be written concurrently.

`00000007.px` is a segment of records. `00000007.snapshot`, if present, replaces all earlier segments.
"""

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib.resources.abc import Traversable
from struct import Struct
from typing import IO, NamedTuple

import orjson

from rmb_peer.px.codec import decode_checkpoint, decode_records
from rmb_peer.px.core.events import Checkpoint, Record
from rmb_peer.px.core.validation import is_name, is_valid
from rmb_peer.px.errors import PxError
from rmb_peer.px.storage.blocks import NO_HASH, has_block, read_block, read_up_to
from rmb_peer.px.storage.data_directory import IDENTITY

FORMAT = 2
"""The version of the on-disk format of px's write-ahead log.

Logs of version 1 have no snapshots, and can be read without conversion.
"""

IDENTITY_BYTES_MAX = 16 << 10
SEGMENT = "px"
SNAPSHOT = "snapshot"
NUMBERED = re.compile(rf"([0-9]{{8}})\.({SEGMENT}|{SNAPSHOT})")
SNAPSHOT_HEAD = Struct("<QQ")
"""Binary layout of a snapshot file's header: the last log slot and the last message number that the snapshot covers."""


class JournalError(PxError):
    """A px member's journal (write-ahead log) cannot be used. The message gives the cause and the remedy."""


class Damaged(JournalError):
    """A journal file is corrupt or missing."""


class Identity(NamedTuple):
    """The member and cluster that a journal (write-ahead log) belongs to, as stored in `member.json`.

    Attributes:
        member: the member's name.
        storage: the random id of this data directory, which is part of the member id.
        cluster: the cluster id; empty until the member has learned it.
        application: the name of the state machine that the log feeds (`Application.name`); empty for the `px` command.
    """

    member: str
    storage: str
    cluster: str = ""
    application: str = ""


class Start(NamedTuple):
    """A point from which the write-ahead log can be replayed: the beginning of one of its files (segments).

    Attributes:
        segment: the file's number.
        slot, number: the last log slot and the last message number before this file.
        before: the hash of the last block before this file.
    """

    segment: int
    slot: int
    number: int
    before: bytes


class End(NamedTuple):
    """The position of the last intact block (one hashed write of records) in the write-ahead log.

    Attributes:
        segment: the number of the log file that holds the block.
        begin, end: the block's byte offsets in that file.
        digest: the block's hash.
    """

    segment: int
    begin: int
    end: int
    digest: bytes


BEGINNING = Start(1, 0, 0, NO_HASH)


def file_name(segment: int, kind: str) -> str:
    """Return the name of a write-ahead log file from its number `segment` and its extension `kind`.

    `kind` is, for example, `SEGMENT` for a file of log records or `SNAPSHOT` for a file of saved state.
    """
    return f"{segment:08}.{kind}"


class Archive:
    """A stateless, thread-safe reader of the files of a px member's journal (write-ahead log).

    Its methods raise `FileNotFoundError` if old log files are deleted while it reads.
    """

    def __init__(self, root: Traversable) -> None:
        self._root = root

    def identity(self) -> Identity:
        """Read `member.json`, the file that says which member and cluster the journal belongs to.

        Raises:
            JournalError: the file is missing or damaged, or a later version wrote it.
        """
        path = self._root / IDENTITY
        if not path.is_file():
            raise JournalError(f"{self._root} contains no px journal")
        try:
            with path.open("rb") as file:
                content = dict(orjson.loads(file.read(IDENTITY_BYTES_MAX)))
            if content.pop("format") > FORMAT:
                raise JournalError(f"{self._root} was written by a later version of this program")
            if not all(map(is_name, content.values())):
                raise ValueError("expected short, printable strings")
            return Identity(**content)
        except (ValueError, KeyError, TypeError):
            raise JournalError(
                f"{path} is damaged; move the directory aside, and the member fetches everything again"
            ) from None

    def numbered(self, kind: str) -> list[int]:
        """Return the numbers of the write-ahead log's files that have the extension `kind`, in ascending order."""
        found = (NUMBERED.fullmatch(path.name) for path in self._root.iterdir())
        return sorted(int(match[1]) for match in found if match and match[2] == kind)

    def start(self, segment: int) -> Start:
        """Return the position from which the journal is replayed after loading the snapshot file numbered `segment`.

        Raises:
            Damaged: the snapshot is corrupt.
        """
        path = self._root / file_name(segment, SNAPSHOT)
        with path.open("rb") as file:
            block = read_block(file)
        if block is None or len(block.body) != SNAPSHOT_HEAD.size:
            raise Damaged(f"{path} is corrupt")
        slot, number = SNAPSHOT_HEAD.unpack(block.body)
        return Start(segment, slot, number, block.before)

    def starts(self) -> list[Start]:
        """Return the positions from which the write-ahead log can be replayed, oldest first.

        These are its very beginning, if that file still exists, and each undamaged snapshot.
        """
        starts = [BEGINNING] if (self._root / file_name(1, SEGMENT)).is_file() else []
        for segment in self.numbered(SNAPSHOT):
            with suppress(Damaged, FileNotFoundError):
                starts.append(self.start(segment))
        return starts

    def checkpoint(self, start: Start) -> Checkpoint:
        """Read the member's complete saved state (a checkpoint) from the snapshot file of the segment `start.segment`.

        Raises:
            Damaged: the snapshot is corrupt.
        """
        path = self._root / file_name(start.segment, SNAPSHOT)
        with path.open("rb") as file:
            block = read_block(file) and read_block(file)
        if block is None:
            raise Damaged(f"{path} is corrupt")
        checkpoint = decode_checkpoint(block.body)
        if not is_valid(checkpoint.snapshot):
            raise Damaged(f"{path} holds values that are out of range")
        return checkpoint

    def records(
        self, start: Start, reached: Callable[[End], None] = lambda _: None, *, unread: bool = False
    ) -> Iterator[Record]:
        """Yield the write-ahead log's records from the position `start` on.

        If `start` has a snapshot, its checkpoint comes first. Reading stops at the next snapshot, or at a partly
        written final block.

        `reached` is called with the position of each block of records. With `unread`, the log entries in the records
        are not parsed, so they can only be encoded again.

        Raises:
            Damaged: a block other than the last one is corrupt.
        """
        if start != BEGINNING:
            yield self.checkpoint(start)
        last = max([start.segment, *self.numbered(SEGMENT)])
        before = start.before
        following = [other.segment for other in self.starts() if other.segment > start.segment]
        for segment in range(start.segment, min([last + 1, *following])):
            path = self._root / file_name(segment, SEGMENT)
            end = 0
            reached(End(segment, 0, 0, before))
            with path.open("rb") as file:
                while (block := read_block(file)) is not None and block.before == before:
                    begin, end, before = end, file.tell(), block.digest
                    reached(End(segment, begin, end, before))
                    yield from decode_records(block.body, unread=unread)
                if file.tell() > end:
                    file.seek(end)
                    if segment != last or (_is_followed(file) and not _has_grown(path, end, before)):
                        raise Damaged(f"{path} is corrupt at byte {end}")


def _is_followed(file: IO[bytes]) -> bool:
    """Return whether an intact block (one hashed write of log records) follows the current position in `file`.

    This classifies an invalid block at that position. If an intact block follows, the file is corrupt. Otherwise a
    crash may merely have interrupted the last write.
    """
    return has_block(read_up_to(file, sys.maxsize))


def _has_grown(path: Traversable, end: int, before: bytes) -> bool:
    """Return whether a concurrent writer has appended an intact block to the log file `path` at offset `end`.

    A block is one hashed write of records. It must name `before`, the hash of the last block read, as its predecessor.
    """
    with path.open("rb") as file:
        file.seek(end)
        block = read_block(file)
    return block is not None and block.before == before
