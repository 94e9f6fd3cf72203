"""Scheduling of journal writes: group commit, background snapshots, log truncation and handling of a full disk."""

import asyncio
import logging
import shutil
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import TypeVar

from rmb_peer.px.application import Application
from rmb_peer.px.core import events as ev
from rmb_peer.px.core.entries import size_bytes
from rmb_peer.px.settings import Settings
from rmb_peer.px.storage.reader import JournalError, Start
from rmb_peer.px.storage.writer import NO_ROOM, Journal
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.logs import event, get_logger

SEGMENT_BYTES = 64 << 20
SEGMENT_RECORDS = 50_000
"""Number of records in a journal segment that triggers a snapshot, as does a size of `SEGMENT_BYTES`.

Both limit how much must be replayed at startup.
"""

RESERVE_BYTES = 64 << 20
"""Bytes of free disk space that are reserved for Paxos promises and snapshots.

Log entries are not allowed to use this space.
"""

BACKLOG_BYTES_MAX = 32 << 20
QUICK_S = 0.01
"""Duration in seconds below which a journal write and its fsync count as fast.

After a fast write, the next one may run on the event loop instead of in a thread. Using a thread would add about 10% to
the cost of a fast write.
"""

SEAL_S = 0.01
"""Seconds without writes after which an empty block (a write with no records) is appended to the write-ahead log.

It proves that the block before it was written completely, so later damage is not mistaken for an interrupted write.
"""

LOOK_S = 1.0
TRUNCATE_S = 60.0

T = TypeVar("T")
_log = get_logger("px")


class Disk:
    """Writer of the journal records that the Paxos state machine produces; several writes share one fsync (group
    commit).

    Attributes:
        full: whether free disk space is below `RESERVE_BYTES`.
        written: the serial number (`token`) of the last queued write.
    """

    def __init__(
        self,
        journal: Journal,
        settings: Settings,
        application: Application | None,
        tell: Callable[[ev.Event], None],
        handed_out: Callable[[], int],
    ) -> None:
        """Set up the writing of journal records for the Paxos state machine.

        Args:
            tell: passes an event, such as a full disk, to the state machine.
            handed_out: returns the number of the last message that the local consumer and all connected members have
                received.
        """
        self._journal = journal
        self._settings = settings
        self._application = application
        self._tell = tell
        self._delivered_number = handed_out
        self._writes: list[ev.Write] = []
        self._states: deque[Callable[[], bytes]] = deque()
        self._snapshots = asyncio.Queue[Callable[[], None]]()
        self._wake = SingleWaiterEvent()
        self._seal_at_s = inf
        self._seal_is_due = False
        self._backlog_bytes = self._looked_bytes = self._snapshot_bytes = self._records = 0
        self.written = 0
        self._closed_s: dict[int, float] = {}
        self._compacting = self._quick = self.full = False

    def write(self, write: ev.Write) -> None:
        """Queue records to be appended to the journal. Call `begin` afterwards to start writing."""
        for record in write.records:
            if type(record) is ev.Stored:
                self._backlog_bytes += size_bytes(record.entry)
            elif type(record) is ev.Checkpoint and not record.installed:
                self._states.append(self._application.snapshot() if self._application is not None else bytes)
        self._writes.append(write)
        self.written = write.token

    def begin(self) -> None:
        """Wake the task that writes the queued records to the journal.

        It starts after the event loop has run its pending callbacks.
        """
        self._wake.set()

    def is_behind(self) -> bool:
        """Return whether more than `BACKLOG_BYTES_MAX` bytes wait to be written to disk.

        If so, log entries that arrive from other members must be dropped.
        """
        return self._backlog_bytes > BACKLOG_BYTES_MAX

    async def run(self) -> None:
        """Write and sync queued records until cancelled.

        Raises:
            JournalError: the disk has failed.
        """
        while True:
            await self._wake.wait()
            self._wake.clear()
            writes, self._writes, taken_bytes = self._writes, [], self._backlog_bytes
            if writes:
                await self._write([record for write in writes for record in write.records])
                self._backlog_bytes -= taken_bytes
                self._tell(ev.Synced(writes[-1].token))
                self._grown()
                was_sealed = self._seal_at_s == inf
                self._seal_at_s = time.monotonic() + SEAL_S
                if was_sealed:
                    self._seal_when_due()
            elif self._seal_is_due:
                await self._append([])
            self._seal_is_due = False

    def _seal_when_due(self) -> None:
        """Request an empty block at the end of the journal if nothing was written for `SEAL_S`.

        The empty block proves that the previous block was written completely.

        This is a timer callback. If there was a write within the last `SEAL_S`, the callback only restarts its timer.
        That is cheaper than setting a timer for each write.
        """
        if (left_s := self._seal_at_s - time.monotonic()) > 0.001:
            asyncio.get_running_loop().call_later(left_s, self._seal_when_due)
        else:
            self._seal_at_s = inf
            self._seal_is_due = True
            self._wake.set()

    async def _write(self, records: list[ev.Record]) -> None:
        begin = 0
        for index, record in enumerate(records):
            if type(record) is ev.Checkpoint:
                await self._append(records[begin:index])
                begin = index + 1
                self._records = 0
                start = await self._persist(partial(self._journal.begin_segment, record))
                if record.installed:
                    await self._persist(partial(self._journal.write_snapshot, start, record))
                else:
                    self._snapshots.put_nowait(partial(self._write_snapshot, start, record, self._states.popleft()))
        await self._append(records[begin:])

    async def _append(self, records: list[ev.Record]) -> None:
        def append() -> None:
            began_s = time.monotonic()
            self._journal.append(records)
            self._quick = time.monotonic() - began_s < QUICK_S

        self._records += len(records) + 1
        await self._persist(append, here=self._quick and self._application is None)  # never block a host program's loop

    async def _persist(self, work: Callable[[], T], *, here: bool = False) -> T:
        """Call `work`, an operation on the write-ahead log, and return its result; retry while the disk is full.

        `work` runs in a thread by default, and directly on the event loop if `here` is set.
        """
        while True:
            try:
                return work() if here else await _in_thread(work)
            except OSError as error:
                if error.errno not in NO_ROOM:
                    raise JournalError(
                        f"{self._journal.folder}: the disk has failed ({error.strerror}); its content is unknown. "
                        "Restart the member when the disk is healthy"
                    ) from None
                self._set_full(True)
                await asyncio.sleep(LOOK_S)

    def _grown(self) -> None:
        size = self._journal.segment_bytes
        if abs(size - self._looked_bytes) > RESERVE_BYTES // 16:
            self.look()
        long = size >= min(SEGMENT_BYTES, self._settings.keep_bytes // 4) or self._records >= SEGMENT_RECORDS
        if long and size > self._snapshot_bytes and not self._compacting:
            self._compacting = True
            self._tell(ev.Compact())

    def look(self) -> None:
        """Check the free disk space; tell the Paxos state machine if the disk has filled up or has space again."""
        self._looked_bytes = self._journal.segment_bytes
        with suppress(FileNotFoundError):
            self._set_full(shutil.disk_usage(self._journal.folder).free < RESERVE_BYTES)

    def _set_full(self, full: bool) -> None:
        if full != self.full:
            self.full = full
            text = "the disk is full; accepting nothing until space is freed" if full else "the disk has space again"
            event(_log, logging.ERROR if full else logging.INFO, text, folder=str(self._journal.folder))
            self._tell(ev.DiskFull(full))

    # --- snapshots ----------------------------------------------------------------------------------------------------

    async def compact(self) -> None:
        """Write snapshots and truncate old history in the background, until cancelled. Consensus waits for neither."""
        while True:
            await self._persist(self._note_snapshots)
            await self._persist(partial(self._journal.truncate, partial(self._may_delete, self._delivered_number())))
            try:
                async with asyncio.timeout(min(TRUNCATE_S, self._settings.keep_s)):
                    write_snapshot = await self._snapshots.get()
            except TimeoutError:
                continue
            await self._persist(write_snapshot)
            self._compacting = False

    def _note_snapshots(self) -> None:
        """Record when this process first saw each snapshot file, so that old log history can be deleted by age."""
        now_s = time.monotonic()
        known = self._closed_s
        self._closed_s = {start.number: known.get(start.number, now_s) for start in self._journal.archive.starts()}

    def _write_snapshot(self, start: Start, checkpoint: ev.Checkpoint, state: Callable[[], bytes]) -> None:
        checkpoint = checkpoint._replace(snapshot=checkpoint.snapshot._replace(application=state()))
        self._snapshot_bytes = self._journal.write_snapshot(start, checkpoint)

    def _may_delete(self, handed_out: int, number: int, staying_bytes: int) -> bool:
        """Return whether the retention limits allow deleting the history up to message `number`.

        `staying_bytes` is the size of the history that would remain. `handed_out` is the number of the last message
        that all readers have received.

        The size and age limits are doubled for history that a slow reader still needs. Beyond the doubled limits, even
        that history may be deleted, so that a stuck reader cannot fill the disk. Age counts only while the member runs,
        because file dates and the wall clock may both be wrong.
        """
        grace = 1 if number <= handed_out else 2
        keep_bytes = grace * self._settings.keep_bytes
        keep_s = grace * self._settings.keep_s
        return staying_bytes >= keep_bytes or self._closed_s.get(number, inf) < time.monotonic() - keep_s


async def _in_thread(work: Callable[[], T]) -> T:
    """Run `work` in a thread and return its result.

    If the call is cancelled, it still waits for the thread to finish. This prevents the lock on the data directory from
    being released during a write.
    """
    job = asyncio.get_running_loop().run_in_executor(None, work)
    try:
        return await asyncio.shield(job)
    except asyncio.CancelledError:
        await asyncio.gather(job, return_exceptions=True)
        raise
