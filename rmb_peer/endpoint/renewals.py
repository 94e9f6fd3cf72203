"""Refreshes cached registry records in the background."""

import asyncio
import logging

from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger

REFRESHES_MAX = 64
"""Maximum number of concurrent refreshes of cached registry records.

A twin's record is refreshed when that twin could not verify or decrypt our message. Above the limit, stale records are
left to expire from the cache.
"""

_LOG = get_logger("gateway")


class Renewals:
    """The refreshes that are in progress, at most one for each twin."""

    def __init__(self, registry: CachedRegistry, tasks: asyncio.TaskGroup) -> None:
        self._registry = registry
        self._tasks = tasks
        self._twins: set[int] = set()

    def start(self, twin_id: int) -> None:
        """Refresh a twin's record, unless that or too many others are in progress."""
        if twin_id and len(self._twins) < REFRESHES_MAX and twin_id not in self._twins:
            self._twins.add(twin_id)
            self._tasks.create_task(self._renew(twin_id))

    async def _renew(self, twin_id: int) -> None:
        try:
            await self._registry.refresh(twin_id)
        except RegistryUnavailable as error:
            event(_LOG, logging.DEBUG, "could not refresh a twin's record", twin=twin_id, reason=str(error))
        finally:
            self._twins.discard(twin_id)
