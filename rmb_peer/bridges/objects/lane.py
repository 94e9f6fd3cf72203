"""Scheduling of the S3 objects that a bucket subscription still has to fetch or delete, with retries.

Each range of object sizes has its own scheduler (a *lane*), so that an object that takes hours does not block an object
that takes a second.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence

from rmb_peer.bridges.objects.subscriber_db import PendingObject, SubscribedBucket
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.tasks import TaskGroup, is_set_within

RETRY_S_FIRST = 0.25
RETRY_S_MAX = 10.0


class Lane:
    """Scheduler that fetches or deletes a subscription's pending S3 objects within one range of sizes.

    Each range has its own lane, so that large objects do not delay small ones.

    Attributes:
        news: set it to wake the lane when there may be new work.
    """

    def __init__(
        self, notes: SubscribedBucket, sizes: range, work: Callable[[Sequence[PendingObject]], Awaitable[None]],
        busy: set[int], *, batch: int, under_way: int, is_due: Callable[[PendingObject], bool] = lambda one: True,
    ) -> None:  # fmt: skip
        """Set up a scheduler (lane) for the S3 objects still to be replicated whose size in bytes is in `sizes`.

        Args:
            notes: the database from which pending objects are read.
            sizes: the range of object sizes that this lane handles.
            work: fetches or deletes one batch of objects.
            busy: row ids of the objects that any lane is processing; shared by all lanes.
            batch: maximum objects per call of `work`.
            under_way: maximum concurrent calls of `work`.
            is_due: false for an object that has to wait for a backoff of its own.
        """
        self._notes = notes
        self._sizes = sizes
        self._work = work
        self._busy = busy
        self._batch = batch
        self._is_due = is_due
        self._slots = asyncio.Semaphore(under_way)
        self.news = asyncio.Event()
        notes.index_sizes(sizes[0], sizes[-1])

    async def run(self) -> None:
        """Fetch or delete the pending S3 objects in this scheduler's size range, until cancelled.

        Failed objects are retried after a backoff, or as soon as the event `news` signals new work.
        """
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        async with TaskGroup() as tasks:
            while True:
                self.news.clear()
                has_found = await self._round(tasks)
                if await is_set_within(self.news, backoff.next_s() if has_found else None):
                    backoff.reset()

    async def _round(self, tasks: asyncio.TaskGroup) -> bool:
        """Start tasks in `tasks` that fetch or delete the queued S3 objects in this scheduler's size range.

        Return whether any such objects were queued.
        """
        after = 0
        while True:
            await self._slots.acquire()
            busy = set(self._busy)  # an object that finishes during the query may still be in its result
            found = await asyncio.to_thread(self._notes.wanted, after, self._batch, self._sizes[0], self._sizes[-1])
            free = [one for one in found if one.id not in busy and one.id not in self._busy and self._is_due(one)]
            if free:
                self._busy.update(one.id for one in free)
                tasks.create_task(self._do(free))
            else:
                self._slots.release()
            if not found:
                return after > 0
            after = found[-1].number

    async def _do(self, batch: Sequence[PendingObject]) -> None:
        try:
            await self._work(batch)
        finally:
            self._busy.difference_update(one.id for one in batch)
            self._slots.release()
