"""Works through the wanted objects of some sizes, again and again until none is left.

Each range of sizes has a lane of its own, so that an object that takes hours holds up none that takes a second.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from rmb_peer.bridges.objects.subscribed import SubscribedBucket, Wanted
from rmb_peer.protocol.backoff import Backoff

RETRY_S_FIRST, RETRY_S_MAX = 0.25, 10.0


class Lane:
    """One range of sizes.

    Attributes:
        news: to be set when there may be more to do.
    """

    def __init__(
        self, notes: SubscribedBucket, sizes: range, work: Callable[[Sequence[Wanted]], Awaitable[None]],
        busy: set[int], *, batch: int, under_way: int,
    ) -> None:  # fmt: skip
        """Hand `work` up to `batch` objects, `under_way` times at once; `busy` has the notes that any lane works at."""
        self._notes, self._sizes, self._work, self._busy, self._batch = notes, sizes, work, busy, batch
        self._slots = asyncio.Semaphore(under_way)
        self.news = asyncio.Event()

    async def run(self) -> None:
        """Work until cancelled. What is still wanted after a round is tried again after a pause, or with news."""
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        async with asyncio.TaskGroup() as tasks:
            while True:
                self.news.clear()
                has_found = await self._round(tasks)
                with suppress(TimeoutError):
                    async with asyncio.timeout(pauses.next_s() if has_found else None):
                        await self.news.wait()
                    pauses.reset()

    async def _round(self, tasks: asyncio.TaskGroup) -> bool:
        """Begin with all that are wanted; whether there were any."""
        after = 0
        while True:
            await self._slots.acquire()
            busy = set(self._busy)  # one that ends while the notes are read may still be among them
            found = await asyncio.to_thread(self._notes.wanted, after, self._batch, self._sizes[0], self._sizes[-1])
            free = [one for one in found if one.id not in busy and one.id not in self._busy]
            if free:
                self._busy.update(one.id for one in free)
                tasks.create_task(self._do(free))
            else:
                self._slots.release()
            if not found:
                return after > 0
            after = found[-1].number

    async def _do(self, batch: Sequence[Wanted]) -> None:
        try:
            await self._work(batch)
        finally:
            self._busy.difference_update(one.id for one in batch)
            self._slots.release()
