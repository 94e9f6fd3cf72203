"""A file that is arriving, and the rule that gives it room on the disk. No I/O.

A file reserves room for its whole size before its first byte is stored, so those that have begun can all end. A
reservation lapses when its sender falls silent, or when something else fills the disk. Only then may another file
displace the partial one. Otherwise two senders could each wait for the room of the other's part.
"""

import re
from asyncio import Future
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from rmb_peer.protocol.pb.durable_pb2 import Message

RESERVED_S = 600.0
"""Seconds after a file's last piece for which its room stays reserved."""

EXPIRED_S = 3600
"""Seconds for which a file outlives a message that was not handled, so that a retry or a successor can continue it."""

PARTS_MAX = 256
"""Maximum partial files of one site or partner."""

_UID_BYTES_MAX = 72
_NAME = re.compile(r"(\d+)-(\d+)-([0-9a-f]{64})-((?:[0-9a-f]{2})+)(?:-(\d+))?")


def cut_uid(uid: str) -> bytes:
    """Return as much of a uid as fits into a file's name. Those that gateways choose fit whole."""
    return uid.encode()[:_UID_BYTES_MAX]


class PartId(NamedTuple):
    """A file's sender and content, and the message that uses it. Its name has them, so a restart loses nothing."""

    source: int
    size_bytes: int
    blake3: bytes
    uid: bytes

    @classmethod
    def of(cls, source: int, message: Message) -> "PartId":
        """Return that of a message."""
        return cls(source, message.file.size, message.file.blake3, cut_uid(message.uid))

    @classmethod
    def parse(cls, name: str) -> "tuple[PartId, int] | None":
        """Read a file's name; return `None` for any other name. The time is 0 if it has none."""
        if not (found := _NAME.fullmatch(name)):
            return None
        return cls(int(found[1]), int(found[2]), bytes.fromhex(found[3]), bytes.fromhex(found[4])), int(found[5] or 0)

    def name(self, until_s: int) -> str:
        """Return the name of a file that is kept until this Unix time."""
        return f"{self.source}-{self.size_bytes}-{self.blake3.hex()}-{self.uid.hex()}-{until_s}"

    @property
    def content(self) -> "PartId":
        """What all messages with this file share. Senders never share files."""
        return self._replace(uid=b"")


@dataclass(slots=True, eq=False)
class Part:
    """A partial file.

    Attributes:
        share: the site or partner whose half of the disk it uses.
        stored_bytes: its size, at which the sender continues.
        until_s: the Unix time at which it is deleted.
        reserved_until_s: the monotonic time at which its reservation lapses.
        is_inherited: an earlier process or message has written some of it. If it is damaged, it travels again.
        name: its name in `parts`.
        is_one_piece: one piece had all of it.
        claimed_end: the size up to which a quota has allowed it.
        checking: its verification, once that has begun.
        verdict: whether it has its hash, or why that is not known.
    """

    id: PartId
    share: int
    stored_bytes: int = 0
    until_s: int = 0
    reserved_until_s: float = 0.0
    is_inherited: bool = False
    name: str = ""
    is_one_piece: bool = False
    claimed_end: int = 0
    checking: Future[None] | None = None
    verdict: bool | OSError | None = None

    @property
    def missing_bytes(self) -> int:
        """What has not arrived yet."""
        return self.id.size_bytes - self.stored_bytes


class Disk(NamedTuple):
    """The state of the disk.

    Attributes:
        room_bytes, share_bytes: see `Folder`.
        received_bytes: by site or partner, the size of its files in `in`, and of those that are kept.
    """

    room_bytes: int
    share_bytes: Callable[[int], int]
    received_bytes: Mapping[int, int]


def displaced_by(part: Part, others: Collection[Part], disk: Disk, now_s: float) -> list[Part] | None:
    """Return the partial files that must be deleted so that `part` can be completed, or `None` if it must wait."""
    reserved = [one for one in others if one.reserved_until_s > now_s]
    stalled = sorted((one for one in others if one.reserved_until_s <= now_s), key=lambda one: one.stored_bytes)
    used_bytes = sum(disk.received_bytes.values()) + sum(one.stored_bytes for one in (part, *others))
    own = [one for one in others if one.share == part.share]
    own_bytes = disk.received_bytes.get(part.share, 0) + sum(one.stored_bytes for one in own)
    own_bytes += sum(one.missing_bytes for one in reserved if one.share == part.share)

    excess_bytes = own_bytes + part.id.size_bytes - disk.share_bytes(used_bytes)
    excess_parts = len(own) + 1 - PARTS_MAX
    lacking_bytes = part.missing_bytes + sum(one.missing_bytes for one in reserved) - disk.room_bytes
    displaced = []
    for one in sorted(stalled, key=lambda one: one.share != part.share):
        is_own = one.share == part.share
        if lacking_bytes > 0 or (is_own and max(excess_bytes, excess_parts) > 0):
            displaced.append(one)
            lacking_bytes -= one.stored_bytes
            excess_bytes -= one.stored_bytes * is_own
            excess_parts -= is_own
    return displaced if max(lacking_bytes, excess_bytes, excess_parts) <= 0 else None
