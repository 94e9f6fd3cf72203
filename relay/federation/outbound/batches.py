"""The batches that are on their way to one remote relay.

A batch that takes long is overlapped by the next ones, so that the link's scheduler sees every flow that waits.
"""

import asyncio
from collections.abc import Sequence

from relay.federation.outbound.transport import PostResult, QueuedEnvelope, RelayTransport, TryAgain
from rmb_peer.runtime.concurrency.tasks import end_tasks

OVERLAP_AFTER_S = 0.02
"""Seconds for which a batch waits for the earlier ones. On a fast link they end sooner, so batches stay large."""


class Batches:
    """Sends batches over a transport, which it owns.

    Attributes:
        ids: the outbox entries that `collect` has yet to return.
    """

    def __init__(self, transport: RelayTransport) -> None:
        self.ids: set[str] = set()
        self._transport = transport
        self._tasks: dict[asyncio.Task[Sequence[PostResult] | None], Sequence[QueuedEnvelope]] = {}

    @property
    def has_room(self) -> bool:
        """Whether a batch may start. Call `collect` between two batches."""
        return not self.ids or self._transport.can_overlap

    def start(self, batch: Sequence[QueuedEnvelope]) -> None:
        """Start sending a batch."""
        self._tasks[asyncio.create_task(self._deliver(batch, overlaps=bool(self.ids)))] = batch
        self.ids.update(queued.id for queued in batch)

    async def _deliver(self, batch: Sequence[QueuedEnvelope], *, overlaps: bool) -> Sequence[PostResult] | None:
        if overlaps and not self._transport.can_overlap:  # on a new connection, it would overtake a failed batch
            return None
        return await self._transport.deliver(batch)

    async def collect(self) -> tuple[list[tuple[QueuedEnvelope, PostResult]], bool]:
        """Wait briefly. Return the results of the batches that have ended, in order, and whether one could not start.

        After a temporary failure, wait for all batches, so that it counts once.
        """
        done, _ = await asyncio.wait(self._tasks, timeout=OVERLAP_AFTER_S)
        if any(isinstance(result, TryAgain) for task in done for result in task.result() or ()):
            done, _ = await asyncio.wait(self._tasks)
        ended: list[tuple[QueuedEnvelope, PostResult]] = []
        for task in [task for task in self._tasks if task in done]:
            batch = self._tasks.pop(task)
            self.ids.difference_update(queued.id for queued in batch)
            if results := task.result():
                ended += zip(batch, results, strict=True)
        return ended, any(task.result() is None for task in done)

    async def close(self) -> None:
        """Abandon the batches in flight, and close the transport."""
        await end_tasks(self._tasks)
        await self._transport.close()
