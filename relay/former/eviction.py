"""A check of Redis's `maxmemory-policy`, for programs that import it. The relay itself uses `store_checks`."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from relay.store.client import STORE_ERRORS, Store
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.server import eviction_problem

LOOK_EVERY_S = 60.0
"""Seconds between checks of Redis's `maxmemory-policy`, which can change at runtime.

A policy that may evict mailboxes is logged as an error.
"""

_LOG = get_logger("relay")


class EvictionWatch:
    """Periodic check of whether Redis's `maxmemory-policy` may delete mailboxes when memory is full.

    Run `run` as a task.
    """

    def __init__(self, store: Store, tell: Callable[[bool], None]) -> None:
        """Create the periodic check of whether Redis may delete (evict) mailboxes when its memory is full.

        Args:
            store: the Redis client; the caller closes it.
            tell: called after each check with whether mailboxes may be evicted.
        """
        self._store: Any = store  # the plain and cluster clients have needlessly different types
        self._report = tell
        self._problem: str | None = None

    async def run(self) -> None:
        """Check every minute whether Redis may evict the relay's data, and log new problems. Runs until cancelled."""
        while True:
            await self.look()
            await asyncio.sleep(LOOK_EVERY_S)

    async def look(self) -> None:
        """Check once whether Redis's eviction policy endangers the relay's data, and report the result.

        A new problem is logged as an error. If INFO fails, as on some hosted services, the previous result stays.
        """
        try:
            problem = eviction_problem(await self._store.info("memory"))
        except STORE_ERRORS:
            return
        if problem is not None and problem != self._problem:
            event(_LOG, logging.ERROR, f"Redis {problem}")
        self._problem = problem
        self._report(problem is not None)
