"""Keeps received batches packed until the queues behind them have room.

A backlog arrives faster than Redis takes it. Unpacked, a small message needs about 15 times the memory, for each list.
"""

import asyncio
import heapq
from collections.abc import Callable
from itertools import count

from rmb_peer.gossip.core.events import Delivered
from rmb_peer.gossip.core.messages import PeerId, Stamp
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.quota import Quota

PACKED_BYTES_MAX = 64 * 1024 * 1024
"""Memory limit for one publisher's batches (see `Quota.has_capacity`). Beyond it, the oldest are unpacked at once."""

POLL_S = 0.02


class PackedBatches:
    """One queue per topic and publisher, ordered by incarnation and then by arrival."""

    def __init__(
        self,
        unpack: Callable[[JoinedTopic, Delivered], None],
        must_wait: Callable[[JoinedTopic, PeerId, int], bool],
        quota: Quota[JoinedTopic],
        tasks: asyncio.TaskGroup,
    ) -> None:
        """`must_wait` returns whether a batch of this topic, publisher and incarnation should wait."""
        self._unpack = unpack
        self._must_wait = must_wait
        self._quota = quota
        self._tasks = tasks
        self._waiting: dict[tuple[JoinedTopic, PeerId], list[tuple[int, int, Delivered]]] = {}
        self._order = count()

    @property
    def is_empty(self) -> bool:
        """Whether no batch waits."""
        return not self._waiting

    def holds(self, topic: JoinedTopic, author: PeerId) -> bool:
        """Return whether batches of a publisher wait here."""
        return (topic, author) in self._waiting

    def add(self, topic: JoinedTopic, batch: Delivered) -> None:
        """Unpack a batch, now or in its turn."""
        assert isinstance(batch.id, Stamp)
        author, life, _ = batch.id
        if not self.holds(topic, author):
            if not self._must_wait(topic, author, life):
                self._unpack(topic, batch)
                return
            self._waiting[topic, author] = []
            self._tasks.create_task(self._drain(topic, author))
        waiting = self._waiting[topic, author]
        heapq.heappush(waiting, (life, next(self._order), batch))
        self._quota.add(topic, author, len(batch.payload))
        while waiting and not self._quota.has_capacity(topic, author):
            self._unpack_oldest(topic, author)

    async def _drain(self, topic: JoinedTopic, author: PeerId) -> None:
        waiting = self._waiting[topic, author]
        while waiting:
            life, _, _ = waiting[0]
            if self._must_wait(topic, author, life):
                await asyncio.sleep(POLL_S)
            else:
                self._unpack_oldest(topic, author)
                await asyncio.sleep(0)
        del self._waiting[topic, author]

    def _unpack_oldest(self, topic: JoinedTopic, author: PeerId) -> None:
        _, _, batch = heapq.heappop(self._waiting[topic, author])
        self._quota.remove(topic, author, len(batch.payload))
        self._unpack(topic, batch)
