"""A service's Redis client for commands that do not block."""

import asyncio
from typing import Any

from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import Packed
from rmb_peer.store.shared import BULK_BYTES, SharedClient


class ServiceStore(StoreClient):
    """A client that opens a second connection for large script calls, whose upload can take longer than a lease."""

    def __init__(self, address: StoreAddress) -> None:
        super().__init__(address)
        self._uploads = SharedClient(address)

    async def run_packed(self, packed: Packed, load: Command) -> Any:
        if sum(map(len, packed)) < BULK_BYTES:
            return await super().run_packed(packed, load)
        return await self._uploads.run_packed(packed, load)

    async def close(self) -> None:
        await asyncio.gather(super().close(), self._uploads.close())
