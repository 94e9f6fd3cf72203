"""Twins that the operator has suspended on this relay (`rmb-relay twins suspend`), stored as a Redis set.

Each change increments a counter. Every relay process polls that counter, so a suspension takes effect within a few
seconds.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import SUSPENDED, SUSPENSIONS
from rmb_peer.runtime.logs import event, get_logger

LOOK_EVERY_S = 5.0
"""Polling interval for suspensions, and so the longest delay before one takes effect."""

_LOG = get_logger("relay")


class Suspensions:
    """The Redis set of suspended twins, used by the relay and the command line. Methods may raise `STORE_ERRORS`."""

    def __init__(self, store: Store) -> None:
        """Access the set of suspended twins through the Redis client `store`. The caller must close that client."""
        self._store: Any = store  # the two Redis clients have different type annotations

    async def twins(self) -> frozenset[int]:
        """Return the ids of the suspended twins."""
        return frozenset(int(twin) for twin in await self._store.smembers(SUSPENDED))

    async def suspend(self, twins: Iterable[int]) -> None:
        """Add twins to the suspended set, which blocks them from this relay."""
        await self._change(self._store.sadd(SUSPENDED, *twins))

    async def resume(self, twins: Iterable[int]) -> None:
        """Remove twins from the suspended set."""
        await self._change(self._store.srem(SUSPENDED, *twins))

    async def _change(self, change: Awaitable[object]) -> None:
        await change
        await self._store.incr(SUSPENSIONS)

    async def run(self, apply: Callable[[frozenset[int]], None]) -> None:
        """Call `apply` with the suspended twins initially and after each change, until cancelled."""
        seen: bytes | None = None
        while True:
            try:
                number = await self._store.get(SUSPENSIONS)
                if number != seen:
                    twins = await self.twins()
                    event(_LOG, logging.INFO, "suspended twins", count=len(twins))
                    apply(twins)
                    seen = number
            except STORE_ERRORS:
                pass  # the outage is logged elsewhere; keep the known set
            await asyncio.sleep(LOOK_EVERY_S)
