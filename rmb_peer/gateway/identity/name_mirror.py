"""Copies the site names that the gateway has verified to Redis, for local programs that read only Redis."""

import asyncio
import logging
from collections.abc import Callable
from itertools import chain

from redis.exceptions import RedisError

from rmb_peer.queues.database.rollbacks import Rollbacks
from rmb_peer.queues.keys import NAMES
from rmb_peer.registry.persistent_cache import Call
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.logs import event, get_logger

RETRY_S = 5.0
"""Seconds between attempts to write the names while Redis fails."""

_LOG = get_logger("gateway")


class NameMirror:
    """The task that keeps the Redis hash `rmb:names` equal to `SiteNames.table`, without the labels of outsiders."""

    def __init__(
        self,
        names: SiteNames,
        call: Call,
        rollbacks: Rollbacks,
        *,
        is_outsider: Callable[[int], bool],
    ) -> None:
        """Create the mirror; `call` sends one Redis command. `is_outsider` returns whether a twin may call nothing."""
        self._is_outsider = is_outsider
        self._names = names
        self._call = call
        self._written: dict[int, str] | None = None
        self._changed = names.table_changed
        rollbacks.listeners.append(self.write_all)

    def write_all(self) -> None:
        """Write all names again, because Redis has lost data."""
        self._written = None
        self._changed.set()

    async def run(self) -> None:
        """Write the names, and then each change, until cancelled."""
        failed = False
        while True:
            self._changed.clear()
            try:
                await self._write()
            except (RedisError, OSError) as error:
                if not failed:
                    event(_LOG, logging.WARNING, "cannot write the site names to Redis", reason=str(error))
                failed = True
                self._written = None
                await asyncio.sleep(RETRY_S)
            else:
                failed = False
                await self._changed.wait()

    async def _write(self) -> None:
        before = self._written
        names = self._names
        now = {
            twin: name
            for twin, name in names.table().items()
            if names.pinned_id(name) == twin or not self._is_outsider(twin)
        }
        self._written = now
        if before is None:
            await self._call("DEL", NAMES)
            before = {}
        if gone := before.keys() - now.keys():
            await self._call("HDEL", NAMES, *gone)
        if new := now.items() - before.items():
            await self._call("HSET", NAMES, *chain.from_iterable(new))
