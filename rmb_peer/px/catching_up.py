"""Serves members that lag from the journal: old entries, or a snapshot where these are gone."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress

from rmb_peer.px.archive import Archive, Damaged
from rmb_peer.px.core.acceptor import Acceptor
from rmb_peer.px.core.entries import Entry, size_bytes
from rmb_peer.px.core.events import Fetch
from rmb_peer.px.core.follower import CHOSEN_BYTES_MAX
from rmb_peer.px.core.messages import Chosen, Message
from rmb_peer.px.core.state import Snapshot

IDLE_S = 10.0
"""When nobody has asked for so long, the files are closed."""


class Cursor:
    """Remembers its place in the journal, because a member that catches up asks for one piece after the other."""

    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        self._entries: Iterator[Entry] = iter(())
        self._next = 0

    def answer(self, first: int) -> Chosen | Snapshot | None:
        """What brings a member on that lacks this slot; None if the journal does not have it yet."""
        if first == self._next and (chosen := self._take()):
            return chosen
        later = [start for start in self._archive.starts() if start.slot >= first]
        self._entries, self._next = _chosen_from(self._archive, first), first
        if chosen := self._take():
            return chosen
        for start in later:  # the oldest one, so that the member gets all history that is left
            with suppress(Damaged, FileNotFoundError):
                return self._archive.checkpoint(start).snapshot
        return None

    def _take(self) -> Chosen | None:
        entries, room = [], CHOSEN_BYTES_MAX
        while room > 0 and (entry := next(self._entries, None)) is not None:
            entries.append(entry)
            room -= size_bytes(entry)
        self._next += len(entries)
        return Chosen(self._next - len(entries), tuple(entries)) if entries else None


def _chosen_from(archive: Archive, first: int) -> Iterator[Entry]:
    acceptor, earlier = Acceptor(), [start for start in archive.starts() if start.slot < first]
    with suppress(Damaged, FileNotFoundError):
        for record in archive.records(earlier[-1]) if earlier else ():
            for slot in acceptor.restore(record):
                entry = acceptor.advance()
                if slot >= first:
                    yield entry


class CatchingUp:
    """Reads in a thread, one piece at a time and each member in turn: the order keeps its share of everything."""

    def __init__(self, archive: Archive, send: Callable[[str, Message], None]) -> None:
        self._archive = archive
        self._send = send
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
                answer = await asyncio.to_thread(cursors.setdefault(member, Cursor(self._archive)).answer, first)
                if self._wanted[member] == first:
                    del self._wanted[member]
                if answer is not None:
                    self._send(member, answer)
