"""Catch-up for lagging members: sends them old entries from the journal, or a snapshot if the log was truncated."""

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
from rmb_peer.px.transport.connection import MemberConnection
from rmb_peer.px.transport.peers import MemberLinks

IDLE_S = 10.0
"""Seconds without requests from lagging members after which the catch-up server closes its open log files."""

BESIDE_BYTES_PER_S = 54_000_000
"""Limit on the rate at which old entries are sent to lagging members while new entries are being committed.

Sending at this rate costs a sixth of a CPU core.
"""

LEAD = 4
"""Minimum ratio of the catch-up rate to the rate of new entries, so that a lagging member always catches up."""

MAKE_UP_S = 0.1
"""Burst allowance of the rate limit for sending old log entries to lagging members, in seconds of sending time.

The limiter saves up at most this much unused time.
"""

QUIET_S = 0.05
"""Seconds without journal writes after which the log counts as idle, and catch-up is no longer rate-limited.

Shorter pauses do not count, because catch-up itself may cause them.
"""


class Pace:
    """Rate limiter for sending old log entries to lagging members while new entries are committed. It does no I/O."""

    def __init__(self) -> None:
        self._due_s = self._written_s = -inf

    def pause_s(self, piece_bytes: int, new_bytes: int, now_s: float) -> float:
        """Return the seconds to wait before sending `piece_bytes` of old log entries to a lagging member.

        `new_bytes` is how much the log has grown since the previous call. There is no wait while the log is idle, or if
        it grows so fast that the member might not catch up.
        """
        if new_bytes > 0:
            self._written_s = now_s
        if now_s > self._written_s + QUIET_S or new_bytes >= piece_bytes / LEAD:
            self._due_s = now_s  # no burst credit accrues at full speed
            return 0.0
        self._due_s = max(self._due_s, now_s - MAKE_UP_S) + piece_bytes / BESIDE_BYTES_PER_S
        return max(0.0, self._due_s - now_s)


class Cursor:
    """A read position in the on-disk log, kept between one lagging member's consecutive requests for old entries."""

    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        self._entries: Iterator[Entry] = iter(())
        self._next = 0

    def answer(self, first: int) -> Chosen | Snapshot | None:
        """Return a chunk of committed entries from slot `first` on, for a lagging member.

        Return a snapshot instead if the log was truncated past that slot, and None if the slot is not in the on-disk
        log (journal) yet.
        """
        if first == self._next and (chosen := self.take()):
            return chosen
        later = [start for start in self._archive.starts() if start.slot >= first]
        self._entries = _chosen_from(self._archive, first)
        self._next = first
        if chosen := self.take():
            return chosen
        for start in later:  # the oldest first, so that the member gets all remaining history
            with suppress(Damaged, FileNotFoundError):
                return self._archive.checkpoint(start).snapshot
        return None

    def take(self) -> Chosen | None:
        """Return the next chunk of committed entries from the on-disk log, for a lagging member, and advance this read
        position.

        Return None at the end of the log, or at a log position for which a snapshot was written.
        """
        entries = []
        room = CHOSEN_BYTES_MAX
        while room > 0 and (entry := next(self._entries, None)) is not None:
            entries.append(entry)
            room -= size_bytes(entry)
        self._next += len(entries)
        return Chosen(self._next - len(entries), tuple(entries)) if entries else None


def _chosen_from(archive: Archive, first: int) -> Iterator[Entry]:
    acceptor = Acceptor()
    earlier = [start for start in archive.starts() if start.slot < first]
    with suppress(Damaged, FileNotFoundError):
        for record in archive.records(earlier[-1], unread=True) if earlier else ():
            for slot in acceptor.restore(record):
                entry = acceptor.advance()
                acceptor.forget_chosen()
                if slot >= first:
                    yield entry


class CatchUpServer:
    """Server that sends old log entries or a snapshot to lagging members.

    It serves the members round-robin and reads the journal in a thread, so that consensus is not starved.
    """

    def __init__(self, archive: Archive, links: MemberLinks, written_bytes: Callable[[], int]) -> None:
        """Set up the server that sends old log entries from `archive` to lagging members.

        `written_bytes` returns a counter of the bytes that consensus has appended to the journal.
        """
        self._written_bytes = written_bytes
        self._written_before = 0
        self._pace = Pace()
        self._archive = archive
        self._links = links
        self._sent_ahead: dict[str, tuple[int, MemberConnection | None]] = {}
        self._wanted: dict[str, int] = {}
        self._wake = asyncio.Event()

    def fetch(self, fetch: Fetch) -> None:
        """Queue a lagging member's request for old log entries, replacing any earlier request of that member."""
        self._wanted[fetch.member] = fetch.first
        self._wake.set()

    async def run(self) -> None:
        """Send lagging members the old log entries or snapshots that they request, until cancelled."""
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
        """Send a lagging member two chunks of committed entries, starting at log position `first`.

        The member has asked only for the first chunk; the second is sent in advance. The first is skipped if the
        previous call already sent it in advance on the same connection.
        """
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
            if self._links.line_for_old(member) is line:  # another connection could reorder the chunks
                self._sent_ahead[member] = (ahead.first, line)
                self._links.send(member, ahead)
