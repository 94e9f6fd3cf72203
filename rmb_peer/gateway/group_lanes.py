"""Holds outbox entries that wait for a group's members, so that the outbound path can go on with others."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Generic, TypeVar

BYTES_MAX, ITEM_BYTES = 32 * 1024 * 1024, 2048
"""The memory for all held items, and what each is estimated to need besides its entry."""

BATCH_COUNT = 256

Item = TypeVar("Item")


class GroupLanes(Generic[Item]):
    """FIFO lanes, each with a task that passes its items to `handle` in batches."""

    def __init__(
        self, handle: Callable[[list[Item]], Awaitable[None]], spawn: Callable[[Coroutine[None, None, None]], object]
    ) -> None:
        self._handle, self._spawn = handle, spawn
        self._lanes: dict[str, list[tuple[Item, int]]] = {}
        self._bytes = 0
        self._progress = asyncio.Event()

    def busy(self, name: str) -> bool:
        """Return whether a lane has unfinished items, so that later ones must queue behind them."""
        return name in self._lanes

    async def put(self, name: str, item: Item, size_bytes: int) -> None:
        """Append an item to a lane. Wait only while the lanes are full."""
        while self._bytes >= BYTES_MAX:
            self._progress.clear()
            await self._progress.wait()
        if name not in self._lanes:
            self._lanes[name] = []
            self._spawn(self._run(name))
        self._lanes[name].append((item, size_bytes + ITEM_BYTES))
        self._bytes += size_bytes + ITEM_BYTES

    async def _run(self, name: str) -> None:
        while batch := self._lanes[name][:BATCH_COUNT]:
            await self._handle([item for item, _ in batch])
            del self._lanes[name][: len(batch)]
            self._bytes -= sum(size_bytes for _, size_bytes in batch)
            self._progress.set()
        del self._lanes[name]
