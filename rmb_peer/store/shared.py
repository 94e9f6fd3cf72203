"""One pipelined Redis client for all of a service's commands that do not block."""

import asyncio
from typing import Any

from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import Packed

BULK_BYTES = 256 * 1024
"""Size from which script calls take turns. The value is an estimate."""


class SharedClient(StoreClient):
    """A client that sends large script calls in turn on a second connection, so that no heartbeat waits for them."""

    def __init__(self, address: StoreAddress) -> None:
        super().__init__(address)
        self._uploads = StoreClient(address)
        self._turn = asyncio.Lock()

    async def run_packed(self, packed: Packed, load: Command) -> Any:
        if sum(map(len, packed)) < BULK_BYTES:
            return await super().run_packed(packed, load)
        async with self._turn:
            return await self._uploads.run_packed(packed, load)

    async def close(self) -> None:
        await asyncio.gather(super().close(), self._uploads.close())
