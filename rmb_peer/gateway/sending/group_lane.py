"""Holds outbox entries that wait for a group's members, so that the outbound path can go on with others."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Generic, TypeVar

BYTES_MAX = 32 * 1024 * 1024
ITEM_BYTES = 2048
"""The memory for all held items, and what each is estimated to need besides its entry."""

BATCH_COUNT = 256

Item = TypeVar("Item")


class GroupLane(Generic[Item]):
    """A FIFO lane, with a task that passes its items to `handle` in batches."""

    def __init__(
        self, handle: Callable[[list[Item]], Awaitable[None]], spawn: Callable[[Coroutine[None, None, None]], object]
    ) -> None:
        self._handle = handle
        self._spawn = spawn
        self._items: list[tuple[Item, int]] = []
        self._bytes = 0
        self._progress = asyncio.Event()

    def busy(self) -> bool:
        """Return whether the lane has unfinished items, so that later ones must queue behind them."""
        return bool(self._items)

    async def put(self, item: Item, size_bytes: int) -> None:
        """Append an item. Wait only while the lane is full."""
        while self._bytes >= BYTES_MAX:
            self._progress.clear()
            await self._progress.wait()
        if not self._items:
            self._spawn(self._run())
        self._items.append((item, size_bytes + ITEM_BYTES))
        self._bytes += size_bytes + ITEM_BYTES

    async def _run(self) -> None:
        while batch := self._items[:BATCH_COUNT]:
            await self._handle([item for item, _ in batch])
            del self._items[: len(batch)]
            self._bytes -= sum(size_bytes for _, size_bytes in batch)
            self._progress.set()
