"""Twins that the operator has suspended on this relay (`rmb-relay twins suspend`), stored as a Redis set.

Each change increments a counter. Every relay process polls that counter, so a suspension takes effect within a few
seconds.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import compress
from typing import Any

from relay.signin.change_log import changed_twins, log_change
from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import SUSPENDED, SUSPENSION_LOG, SUSPENSIONS
from rmb_peer.runtime.logs import event, get_logger

LOOK_EVERY_S = 1.0
"""Polling interval for suspensions, and so the longest delay before one takes effect."""

_LOGGED_MAX = 1000
_LOG = get_logger("relay")


class Suspensions:
    """The Redis set of suspended twins, used by the relay and the command line. Methods may raise `STORE_ERRORS`.

    Attributes:
        current: the suspended twins as of the last `look`. It is changed in place.
    """

    def __init__(self, store: Store) -> None:
        """Access the set of suspended twins through the Redis client `store`. The caller must close that client."""
        self._store: Any = store  # the two Redis clients have different type annotations
        self.current: set[int] = set()
        self._seen: int | None = None

    async def twins(self) -> frozenset[int]:
        """Return the ids of the suspended twins."""
        return frozenset(int(twin) for twin in await self._store.smembers(SUSPENDED))

    async def suspend(self, twins: Iterable[int]) -> None:
        """Add twins to the suspended set, which blocks them from this relay."""
        await self._change(self._store.sadd, list(twins))

    async def resume(self, twins: Iterable[int]) -> None:
        """Remove twins from the suspended set."""
        await self._change(self._store.srem, list(twins))

    async def _change(self, command: Callable[..., Awaitable[object]], twins: list[int]) -> None:
        await command(SUSPENDED, *twins)
        await log_change(self._store, SUSPENSIONS, SUSPENSION_LOG, twins, _LOGGED_MAX)

    async def look(self) -> tuple[set[int], bool]:
        """Update `current`. Return the twins that may have changed, and whether the whole set had to be read."""
        number = int(await self._store.get(SUSPENSIONS) or 0)
        if number == self._seen:
            return set(), False
        if logged := await changed_twins(self._store, SUSPENSION_LOG, self._seen, number):
            found = await self._store.smismember(SUSPENDED, logged)
            changed = set(logged)
            suspended = frozenset(compress(logged, found))
        else:
            suspended = await self.twins()
            changed = self.current ^ suspended
        self.current -= changed
        self.current |= changed & suspended
        self._seen = number
        if changed:
            event(_LOG, logging.INFO, "suspended twins", count=len(self.current))
        return changed, not logged

    async def run(self, apply: Callable[[frozenset[int]], None]) -> None:
        """Call `apply` with the suspended twins initially and after each change, until cancelled."""
        while True:
            with suppress(*STORE_ERRORS):  # the outage is logged elsewhere; keep the known set
                if any(await self.look()):
                    apply(frozenset(self.current))
            await asyncio.sleep(LOOK_EVERY_S)
