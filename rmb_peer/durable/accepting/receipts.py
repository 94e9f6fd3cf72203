"""Holds new messages and their receipts back until they are on disk.

The intake does not wait for the disk, because plain requests would wait behind it. It writes what it has to tell
programs to `keys.RECEIPTS`, atomically with the messages.
"""

import asyncio

from rmb_peer.durable import keys
from rmb_peer.durable.changes import Change, ChangeWriter
from rmb_peer.durable.numbering import Numbering
from rmb_peer.durable.redis_sync import RedisSync
from rmb_peer.queues.database.retrying_store import RetryingStore


class HeldReceipts:
    """Syncs the disk, and then moves receipts to their `ret` lists."""

    def __init__(self, store: RetryingStore, numbering: Numbering, writer: ChangeWriter, redis_sync: RedisSync) -> None:
        self._store = store
        self._numbering = numbering
        self._writer = writer
        self._redis_sync = redis_sync
        self._turn = asyncio.Lock()
        self._added = asyncio.Event()
        self._synced_number = -1

    def note_added(self) -> None:
        """Have `run` release the receipts that were just written."""
        self._added.set()

    async def run(self) -> None:
        """Release receipts, at first those of an earlier run, until cancelled."""
        while True:
            self._added.clear()
            await self.release(await self._numbering.last_stored())
            await self._added.wait()

    async def release(self, number: int) -> None:
        """Wait until the messages up to `number`, and those of earlier runs, are on disk and have their receipts."""
        if number <= self._synced_number:
            return
        async with self._turn:
            if number <= self._synced_number:
                return
            last_number = await self._numbering.last_stored()
            newest = await self._store.call(("XREVRANGE", keys.RECEIPTS, "+", "-", "COUNT", 1))
            await self._redis_sync.sync()
            await self._writer.apply([Change("", "release_receipts", entry) for entry, _ in newest])
            self._synced_number = last_number
