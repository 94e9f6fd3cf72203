"""Reads all of a journal or a backup and says whether it is whole."""

from collections.abc import Callable
from importlib.resources.abc import Traversable
from typing import NamedTuple

from rmb_peer.px.codec import Malformed
from rmb_peer.px.core.acceptor import MissingSlot
from rmb_peer.px.storage.history import onlooker
from rmb_peer.px.storage.reader import SNAPSHOT, Archive, Damaged, End


class Content(NamedTuple):
    """What a journal holds: the history from `first` to `last` without a gap, and the state after it."""

    first: int
    last: int
    digest: bytes

    def __str__(self) -> str:
        kept = f" (history from {self.first} on)" if self.first > 1 else ""
        return f"{self.last} messages{kept}, fingerprint {self.digest.hex()[:8]}"


def check(root: Traversable, advance: Callable[[int], None] = lambda _: None) -> Content:
    """Check every block, and every snapshot against the messages before it. `advance` hears of the bytes read.

    Raises:
        JournalError: it is not whole, or is no journal.
    """
    try:
        return _check(root, advance)
    except (Malformed, MissingSlot) as error:
        raise Damaged(f"{root} cannot be read: {error}") from None


def _check(root: Traversable, advance: Callable[[int], None]) -> Content:
    archive, content = Archive(root), None
    archive.identity()

    def reached(end: End) -> None:
        advance(end.end - end.begin)

    for segment in archive.numbered(SNAPSHOT):
        archive.start(segment)  # `starts` passes over one that is damaged
    for start in archive.starts():
        follows = content is not None and content.last == start.number
        if content is not None:
            checkpoint = archive.checkpoint(start)
            if (follows or not checkpoint.installed) and checkpoint.snapshot.digest != content.digest:
                raise Damaged(f"{root}: the messages up to {start.number} do not add up to their snapshot")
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
