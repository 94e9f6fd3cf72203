"""Batches operations for a Redis cluster, with one queue (*lane*) for each twin or outbox.

A lane has one batch in flight, which preserves its order. Lanes never wait for each other.

A lane is *stalled* while its batch takes longer than `STALLED_S`, or if its server was unavailable when the batch
began. Items of other lanes slow down all senders when there are too many (`room`). Items of stalled lanes do not: they
count against a limit for each server, beyond which new items are rejected.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Generic

from relay.store.batcher import Batcher, Item, Result, Then, call_back
from relay.store.client import Store, topology_of
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.store.slots import Node, slot_of
from rmb_peer.store.topology import Topology

STALLED_S = 0.5
"""Seconds after which a batch in flight no longer holds back the senders of other lanes."""

ITEM_BYTES = 1024
"""Estimated memory of a waiting item, apart from its data."""


@dataclass(slots=True)
class _Lane(Generic[Item, Result]):
    """The items of one twin or outbox. `items` and `size` include the batch in flight."""

    slot: int
    queue: deque[tuple[Item, Then[Result]]] = field(default_factory=deque)
    batch: list[tuple[Item, Then[Result]]] = field(default_factory=list)
    items: int = 0
    size: int = 0
    began_s: float = 0.0
    stalled: bool = False
    server: Node | None = None


class Lanes(Batcher[Item, Result]):
    """A `Batcher` whose batches each hold the items of one lane. Callbacks run in submission order within a lane."""

    def __init__(
        self,
        topology: Topology,
        tag_of: Callable[[Item], str],
        full: Callable[[], Exception] | None,
        execute: Callable[[Sequence[Item]], Awaitable[Sequence[Result | Exception]]],
        size_of: Callable[[Item], int],
        closed: Callable[[], Exception],
        **limits: int,
    ) -> None:
        """Create the lanes; see `batcher_for`."""
        super().__init__(execute, size_of, closed, **limits)
        self._topology = topology
        self._tag_of = tag_of
        self._full = full
        self._loop = asyncio.get_running_loop()
        self._lanes: dict[str, _Lane[Item, Result]] = {}
        self._workers: TaskSet[asyncio.Task[None]] = TaskSet()
        self._stalled_bytes: Counter[Node | None] = Counter()
        self._stalled_items = 0

    @property
    def held_bytes(self) -> int:
        return sum(lane.size for lane in self._lanes.values())

    @property
    def stalled_items(self) -> int:
        return self._stalled_items

    def submit_then(self, item: Item, then: Then[Result]) -> None:
        if self._closed:
            then(self._closed_error())
            return
        tag = self._tag_of(item)
        lane = self._lanes.get(tag)
        slot = slot_of(tag) if lane is None else lane.slot
        if self._stalled_items and self._full is not None and self._is_full(slot, lane):
            self._loop.call_soon(call_back, then, self._full())
            return
        if lane is None:
            lane = self._lanes[tag] = _Lane(slot, began_s=self._loop.time())
            self._idle.clear()
            self._filled.set()
            self._workers.keep(self._loop.create_task(self._work(tag, lane)))
        lane.queue.append((item, then))
        self._add(lane, 1, self._size_of(item))

    async def run(self) -> None:
        """Watch for stalled lanes until cancelled, then fail the remaining items."""
        try:
            while True:
                await self._filled.wait()
                await asyncio.sleep(STALLED_S / 4)
                late_s = self._loop.time() - STALLED_S
                for lane in self._lanes.values():
                    if lane.began_s < late_s:
                        self._set_stalled(lane, True)
        finally:
            self._closed = True
            await end_tasks(self._workers)
            lanes, self._lanes = self._lanes, {}
            for lane in lanes.values():
                for _, then in (*lane.batch, *lane.queue):
                    call_back(then, self._closed_error())
            self._has_capacity.set()
            self._idle.set()

    def _is_full(self, slot: int, lane: _Lane[Item, Result] | None) -> bool:
        """Return whether to reject an item. Stalled lanes get half the limit, so one moving slot cannot use it up."""
        stalled = not self._topology.is_available(slot) if lane is None else lane.stalled
        return self._stalled_bytes[self._topology.owner(slot)] >= self._held_bytes_max // (2 if stalled else 1)

    async def _work(self, tag: str, lane: _Lane[Item, Result]) -> None:
        while lane.queue:
            size = 0
            while lane.queue and len(lane.batch) < self._batch_items_max and size < self._batch_bytes_max:
                lane.batch.append(lane.queue.popleft())
                size += self._size_of(lane.batch[-1][0])
            lane.began_s = self._loop.time()
            self._set_stalled(lane, not self._topology.is_available(lane.slot))
            results = await self._execute([item for item, _ in lane.batch])
            finished, lane.batch = lane.batch, []
            for (_, then), result in zip(finished, results, strict=True):
                call_back(then, result)
            self._add(lane, -len(finished), -size)
        del self._lanes[tag]
        if not self._lanes:
            self._filled.clear()
            self._idle.set()

    def _add(self, lane: _Lane[Item, Result], items: int, size: int) -> None:
        lane.items += items
        lane.size += size
        if lane.stalled:
            self._stalled_items += items
            self._stalled_bytes[lane.server] += size + items * ITEM_BYTES
        else:
            self._hold(items, size)

    def _set_stalled(self, lane: _Lane[Item, Result], stalled: bool) -> None:
        if stalled != lane.stalled:
            items = lane.items
            size = lane.size
            self._add(lane, -items, -size)
            lane.stalled, lane.server = stalled, self._topology.owner(lane.slot)
            self._add(lane, items, size)


def batcher_for(
    store: Store,
    execute: Callable[[Sequence[Item]], Awaitable[Sequence[Result | Exception]]],
    size_of: Callable[[Item], int],
    closed: Callable[[], Exception],
    *,
    tag_of: Callable[[Item], str],
    full: Callable[[], Exception] | None = None,
    **limits: int,
) -> Batcher[Item, Result]:
    """Return `Lanes` for a cluster, and a plain `Batcher` for a single server.

    Args:
        store: the Redis client.
        execute, size_of, closed, limits: as for `Batcher`.
        tag_of: returns the hash tag of an item's keys, which names its lane.
        full: creates the error for an item whose server has too many stalled items; `None` never rejects.
    """
    topology = topology_of(store)
    if topology is None:
        return Batcher(execute, size_of, closed, **limits)
    return Lanes(topology, tag_of, full, execute, size_of, closed, **limits)
