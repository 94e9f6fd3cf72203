"""Serves members that lag from the journal: old entries, or a snapshot where these are gone."""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from math import inf

from rmb_peer.px.core.acceptor import Acceptor
from rmb_peer.px.core.entries import Entry, size_bytes
from rmb_peer.px.core.events import Fetch
from rmb_peer.px.core.follower import CHOSEN_BYTES_MAX
from rmb_peer.px.core.messages import Chosen
from rmb_peer.px.core.state import Snapshot
from rmb_peer.px.storage.reader import Archive, Damaged
from rmb_peer.px.transport.connection import Connection
from rmb_peer.px.transport.peers import Links

IDLE_S = 10.0
"""When nobody has asked for so long, the files are closed."""

BESIDE_BYTES_PER_S = 54_000_000
"""Old entries travel at this rate while new ones are agreed: that takes their sender a sixth of a processor."""

LEAD = 4
"""But so many times as fast as new ones come, or nobody would ever catch up."""

MAKE_UP_S = 0.1
"""Of time that was lost, so much is made up for."""

QUIET_S = 0.05
"""The order counts as idle when it has written nothing for so long. Less may be the fault of the last piece."""


class Pace:
    """How long the next piece waits. Pure."""

    def __init__(self) -> None:
        self._due_s = self._written_s = -inf

    def pause_s(self, piece_bytes: int, new_bytes: int, now_s: float) -> float:
        """`new_bytes`: what the order has added to the journal since the last piece."""
        if new_bytes > 0:
            self._written_s = now_s
        if now_s > self._written_s + QUIET_S or new_bytes >= piece_bytes / LEAD:
            self._due_s = now_s  # at full speed nothing is lost that had to be made up for
            return 0.0
        self._due_s = max(self._due_s, now_s - MAKE_UP_S) + piece_bytes / BESIDE_BYTES_PER_S
        return max(0.0, self._due_s - now_s)


class Cursor:
    """Remembers its place in the journal, because a member that catches up asks for one piece after the other."""

    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        self._entries: Iterator[Entry] = iter(())
        self._next = 0

    def answer(self, first: int) -> Chosen | Snapshot | None:
        """What brings a member on that lacks this slot; None if the journal does not have it yet."""
        if first == self._next and (chosen := self.take()):
            return chosen
        later = [start for start in self._archive.starts() if start.slot >= first]
        self._entries, self._next = _chosen_from(self._archive, first), first
        if chosen := self.take():
            return chosen
        for start in later:  # the oldest one, so that the member gets all history that is left
            with suppress(Damaged, FileNotFoundError):
                return self._archive.checkpoint(start).snapshot
        return None

    def take(self) -> Chosen | None:
        """The piece after the last one, unless a snapshot or the end of the journal comes first."""
        entries, room = [], CHOSEN_BYTES_MAX
        while room > 0 and (entry := next(self._entries, None)) is not None:
            entries.append(entry)
            room -= size_bytes(entry)
        self._next += len(entries)
        return Chosen(self._next - len(entries), tuple(entries)) if entries else None


def _chosen_from(archive: Archive, first: int) -> Iterator[Entry]:
    acceptor, earlier = Acceptor(), [start for start in archive.starts() if start.slot < first]
    with suppress(Damaged, FileNotFoundError):
        for record in archive.records(earlier[-1], unread=True) if earlier else ():
            for slot in acceptor.restore(record):
                entry = acceptor.advance()
                acceptor.forget_chosen()
                if slot >= first:
                    yield entry


class CatchingUp:
    """Reads in a thread, one piece at a time and each member in turn: the order keeps its share of everything."""

    def __init__(self, archive: Archive, links: Links, written_bytes: Callable[[], int]) -> None:
        """`written_bytes` counts what the order adds to the journal."""
        self._written_bytes = written_bytes
        self._written_before = 0
        self._pace = Pace()
        self._archive = archive
        self._links = links
        self._sent_ahead: dict[str, tuple[int, Connection | None]] = {}
        self._wanted: dict[str, int] = {}
        self._wake = asyncio.Event()

    def fetch(self, fetch: Fetch) -> None:
        """A member's later question replaces its earlier one."""
        self._wanted[fetch.member] = fetch.first
        self._wake.set()

    async def run(self) -> None:
        """Answer until cancelled."""
        cursors: dict[str, Cursor] = {}
        while True:
            try:
                async with asyncio.timeout(IDLE_S):
                    await self._wake.wait()
            except TimeoutError:
                cursors.clear()
            self._wake.clear()
            for member, first in list(self._wanted.items()):
                await self._serve(member, first, cursors.setdefault(member, Cursor(self._archive)))
                if self._wanted[member] == first:
                    del self._wanted[member]

    async def _serve(self, member: str, first: int, cursor: Cursor) -> None:
        """Stay one piece ahead of the questions: it travels while the member applies the one before."""
        line = self._links.line_for_old(member)
        if (first, line) != self._sent_ahead.get(member):
            if self._links.is_fetching(member) or (answer := await asyncio.to_thread(cursor.answer, first)) is None:
                return
            self._links.send(member, answer)
        self._sent_ahead.pop(member, None)
        if (ahead := await asyncio.to_thread(cursor.take)) is not None:
            before, self._written_before = self._written_before, self._written_bytes()
            piece_bytes = sum(map(size_bytes, ahead.entries))
            await asyncio.sleep(self._pace.pause_s(piece_bytes, self._written_before - before, time.monotonic()))
            if self._links.line_for_old(member) is line:  # on another one it could overtake the piece before
                self._sent_ahead[member] = (ahead.first, line)
                self._links.send(member, ahead)
