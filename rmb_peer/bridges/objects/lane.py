"""Scheduling of the S3 objects that a bucket subscription still has to fetch or delete, with retries.

Each range of object sizes has its own scheduler (a *lane*), so that an object that takes hours does not block an object
that takes a second.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from rmb_peer.bridges.objects.subscriber_db import PendingObject, SubscribedBucket
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.concurrency.tasks import TaskGroup, is_set_within

RETRY_S_FIRST = 0.25
RETRY_S_MAX = 10.0

CANDIDATES = 64
"""Number of consecutive queued objects among which a probe is chosen."""


class Lane:
    """Scheduler that fetches or deletes a subscription's pending S3 objects within one range of sizes.

    Each range has its own lane, so that large objects do not delay small ones.

    Attributes:
        news: set it to wake the lane when there may be new work.
    """

    def __init__(
        self, notes: SubscribedBucket, sizes: range, work: Callable[[Sequence[PendingObject]], Awaitable[None]],
        busy: set[int], *, batch: int, under_way: int, is_due: Callable[[PendingObject], bool] = lambda one: True,
        is_paused: Callable[[int], bool] = lambda size: False,
    ) -> None:  # fmt: skip
        """Set up a scheduler (lane) for the S3 objects still to be replicated whose size in bytes is in `sizes`.

        Args:
            notes: the database from which pending objects are read.
            sizes: the range of object sizes that this lane handles.
            work: fetches or deletes one batch of objects.
            busy: row ids of the objects that any lane is processing; shared by all lanes.
            batch: maximum objects per call of `work`.
            under_way: maximum concurrent calls of `work`.
            is_due: false for an object that has to wait for a backoff.
            is_paused: true for a size at which the local bucket keeps rejecting objects.
        """
        self._notes = notes
        self._sizes = sizes
        self._work = work
        self._busy = busy
        self._batch = batch
        self._is_due = is_due
        self._is_paused = partial(is_paused, sizes[-1])
        self._considered = 0  # the change number that the probes of this pause have reached
        self._slots = asyncio.Semaphore(under_way)
        self.news = asyncio.Event()
        notes.index_sizes(sizes[0], sizes[-1])
        notes.index_sizes(0, 0)

    async def run(self) -> None:
        """Fetch or delete the pending S3 objects in this scheduler's size range, until cancelled.

        Failed objects are retried after a backoff, or as soon as the event `news` signals new work.
        """
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        async with TaskGroup() as tasks:
            while True:
                self.news.clear()
                has_found = await self._round(tasks)
                if self._is_paused():
                    await self._probe()
                if await is_set_within(self.news, backoff.next_s() if has_found else None):
                    backoff.reset()

    async def _round(self, tasks: asyncio.TaskGroup) -> bool:
        """Start tasks in `tasks` that fetch or delete the queued S3 objects in this scheduler's size range.

        A paused lane takes only what needs no download: deletions may free the space that is missing. Return whether
        objects may be left for another round.
        """
        after = 0
        while True:
            await self._slots.acquire()
            is_paused = self._is_paused()
            if not is_paused:
                self._considered = 0
            sizes = range(self._sizes[0], 1) if is_paused else self._sizes
            free, last = await self._find(after, self._batch, sizes) if sizes else ([], 0)
            if free:
                self._busy.update(one.id for one in free)
                tasks.create_task(self._do(free))
            else:
                self._slots.release()
            if not last:
                return after > 0 or is_paused
            after = last

    async def _probe(self) -> None:
        """Try single objects while they are due, and start a new round once the local bucket accepts one.

        It may reject only some keys. So each object is considered once, and then those from a random place.
        """
        while self._is_paused() and (reached := await self._try_next(self._considered)):
            self._considered = reached
        first, last = await asyncio.to_thread(self._notes.queue_ends, self._sizes[0], self._sizes[-1])
        await self._try_next(random.randint(first, last) - 1)  # noqa: S311
        if not self._is_paused():
            self.news.set()

    async def _try_next(self, after: int) -> int:
        """Try the first candidate that is due after this change number. Return the number reached; 0 at the end."""
        await self._slots.acquire()
        free, last = await self._find(after, CANDIDATES, self._sizes)
        if not free:
            self._slots.release()
            return last
        self._busy.add(free[0].id)
        await self._do(free[:1])
        return free[0].number

    async def _find(self, after: int, count: int, sizes: range) -> tuple[list[PendingObject], int]:
        """Read the next `count` queued objects. Return those that may start, and the last change number or 0."""
        busy = set(self._busy)  # an object that finishes during the query may still be in its result
        found = await asyncio.to_thread(self._notes.wanted, after, count, sizes[0], sizes[-1])
        free = [one for one in found if one.id not in busy and one.id not in self._busy and self._is_due(one)]
        return free, found[-1].number if found else 0

    async def _do(self, batch: Sequence[PendingObject]) -> None:
        try:
            await self._work(batch)
        finally:
            self._busy.difference_update(one.id for one in batch)
            self._slots.release()
