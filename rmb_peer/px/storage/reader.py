"""Reads a journal: in a data folder, also while it is written, or in a backup.

`00000007.px` is a segment of records; `00000007.snapshot`, if it is there, stands for all segments before that one.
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
from rmb_peer.px.storage.blocks import NO_HASH, has_block, read_block, read_up_to

FORMAT = 2
"""Format 1 has no snapshots, and is read as it is."""

IDENTITY = "member.json"
IDENTITY_BYTES_MAX = 16 << 10
SEGMENT, SNAPSHOT = "px", "snapshot"
NUMBERED = re.compile(rf"([0-9]{{8}})\.({SEGMENT}|{SNAPSHOT})")
SNAPSHOT_HEAD = Struct("<QQ")
"""The first block of a snapshot: its slot and its last number."""


class JournalError(Exception):
    """The journal cannot be used; the text says why and what to do."""


class Damaged(JournalError):
    """The disk has changed what it held."""


class Identity(NamedTuple):
    """Whose journal it is.

    Attributes:
        member: the name.
        storage: the random id of this folder, a part of the member's identity.
        cluster: empty until the member has heard of one.
        application: see `Application.name`; empty for the command `px`.
    """

    member: str
    storage: str
    cluster: str = ""
    application: str = ""


class Start(NamedTuple):
    """A segment at which reading can begin, and the last slot, number and hash before it."""

    segment: int
    slot: int
    number: int
    before: bytes


class End(NamedTuple):
    """The last whole block: its segment, where it begins and ends there, and its hash."""

    segment: int
    begin: int
    end: int
    digest: bytes


BEGINNING = Start(1, 0, 0, NO_HASH)


def file_name(segment: int, kind: str) -> str:
    """Of a `SEGMENT` or a `SNAPSHOT`."""
    return f"{segment:08}.{kind}"


class Archive:
    """Keeps nothing in memory, so any thread may use it. `FileNotFoundError`: history was dropped meanwhile."""

    def __init__(self, root: Traversable) -> None:
        self._root = root

    def identity(self) -> Identity:
        """Whose journal it is.

        Raises:
            JournalError: it is none, or one of a later version.
        """
        path = self._root / IDENTITY
        if not path.is_file():
            raise JournalError(f"{self._root} holds no journal of px")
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
        """Which segments or snapshots there are, in ascending order."""
        found = (NUMBERED.fullmatch(path.name) for path in self._root.iterdir())
        return sorted(int(match[1]) for match in found if match and match[2] == kind)

    def start(self, segment: int) -> Start:
        """Where a snapshot stands.

        Raises:
            Damaged: it has changed.
        """
        path = self._root / file_name(segment, SNAPSHOT)
        with path.open("rb") as file:
            block = read_block(file)
        if block is None or len(block.body) != SNAPSHOT_HEAD.size:
            raise Damaged(f"{path} has changed")
        slot, number = SNAPSHOT_HEAD.unpack(block.body)
        return Start(segment, slot, number, block.before)

    def starts(self) -> list[Start]:
        """Everywhere that reading can begin, the oldest first."""
        starts = [BEGINNING] if (self._root / file_name(1, SEGMENT)).is_file() else []
        for segment in self.numbered(SNAPSHOT):
            with suppress(Damaged, FileNotFoundError):
                starts.append(self.start(segment))
        return starts

    def checkpoint(self, start: Start) -> Checkpoint:
        """What a snapshot holds.

        Raises:
            Damaged: it has changed.
        """
        path = self._root / file_name(start.segment, SNAPSHOT)
        with path.open("rb") as file:
            block = read_block(file) and read_block(file)
        if block is None:
            raise Damaged(f"{path} has changed")
        checkpoint = decode_checkpoint(block.body)
        if not is_valid(checkpoint.snapshot):
            raise Damaged(f"{path} holds values that are out of range")
        return checkpoint

    def records(
        self, start: Start, reached: Callable[[End], None] = lambda _: None, *, unread: bool = False
    ) -> Iterator[Record]:
        """A checkpoint and the records up to the next one, or up to a write that is not complete.

        See `decode_records` for `unread`.

        Raises:
            Damaged: something behind which more was written cannot be read.
        """
        if start != BEGINNING:
            yield self.checkpoint(start)
        last, before = max([start.segment, *self.numbered(SEGMENT)]), start.before
        following = [other.segment for other in self.starts() if other.segment > start.segment]
        for segment in range(start.segment, min([last + 1, *following])):
            path, end = self._root / file_name(segment, SEGMENT), 0
            reached(End(segment, 0, 0, before))
            with path.open("rb") as file:
                while (block := read_block(file)) is not None and block.before == before:
                    begin, end, before = end, file.tell(), block.digest
                    reached(End(segment, begin, end, before))
                    yield from decode_records(block.body, unread=unread)
                if file.tell() > end:
                    file.seek(end)
                    if segment != last or (_is_followed(file) and not _has_grown(path, end, before)):
                        raise Damaged(f"{path} has changed at byte {end}")


def _is_followed(file: IO[bytes]) -> bool:
    """Return whether an intact block follows the one that cannot be read."""
    return has_block(read_up_to(file, sys.maxsize))


def _has_grown(path: Traversable, end: int, before: bytes) -> bool:
    """Whether the next block was written while the segment was read."""
    with path.open("rb") as file:
        file.seek(end)
        block = read_block(file)
    return block is not None and block.before == before
