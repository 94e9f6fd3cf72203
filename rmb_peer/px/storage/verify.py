"""Integrity check of a complete journal or backup."""

from collections import deque
from collections.abc import Callable
from importlib.resources.abc import Traversable
from itertools import pairwise
from typing import NamedTuple

from rmb_peer.px.codec import Malformed
from rmb_peer.px.core.acceptor import MissingSlot
from rmb_peer.px.storage.history import onlooker
from rmb_peer.px.storage.reader import SNAPSHOT, Archive, Damaged, End


class Content(NamedTuple):
    """Summary of the messages in a verified write-ahead log.

    Attributes:
        first, last: the numbers of the oldest and newest stored message; none between them is missing.
        digest: the cumulative hash of all messages up to `last`.
    """

    first: int
    last: int
    digest: bytes

    def __str__(self) -> str:
        kept = f" (history from {self.first} on)" if self.first > 1 else ""
        return f"{self.last} messages{kept}, fingerprint {self.digest.hex()[:8]}"


def check(root: Traversable, advance: Callable[[int], None] = lambda _: None) -> Content:
    """Verify the write-ahead log in the directory `root`, and return its range of message numbers and its hash.

    Every block is checked, and every snapshot is compared with the messages before it. `advance` is called with numbers
    of bytes read, for a progress display.

    Raises:
        JournalError: the log is damaged, or `root` holds no log.
    """
    try:
        return _check(root, advance)
    except (Malformed, MissingSlot) as error:
        raise Damaged(f"{root} cannot be read: {error}") from None


def recovered_from(root: Traversable) -> dict[str, int]:
    """Return the earlier clusters that a verified log continues, each with the last message number that it kept."""
    archive = Archive(root)
    member = onlooker()
    *_, start = archive.starts()
    deque(member.restore(archive.records(start, lambda _: None)), 0)
    return {era.cluster: following.after for era, following in pairwise(member.replica.state.eras)}


def _check(root: Traversable, advance: Callable[[int], None]) -> Content:
    archive = Archive(root)
    content = None
    archive.identity()

    def reached(end: End) -> None:
        advance(end.end - end.begin)

    for segment in archive.numbered(SNAPSHOT):
        archive.start(segment)  # `starts` would skip a damaged one
    for start in archive.starts():
        follows = content is not None and content.last == start.number
        if content is not None:
            checkpoint = archive.checkpoint(start)
            if (follows or not checkpoint.installed) and checkpoint.snapshot.digest != content.digest:
                raise Damaged(f"{root}: the messages up to {start.number} do not match their snapshot")
        member = onlooker()
        try:
            for _ in member.restore(archive.records(start, reached)):
                pass
        except FileNotFoundError as error:
            raise Damaged(f"{error.filename or error} is missing") from None
        state = member.replica.state
        content = Content(content.first if content and follows else start.number + 1, state.number, state.digest)
    if content is None:
        raise Damaged(f"{root} has neither a snapshot nor the first segment")
    return content
