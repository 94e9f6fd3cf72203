"""Schedules the lookups of site names, and of the names of twins: one at a time for each, and not too often."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from rmb_peer.registry.cached import ENTRIES_MAX, FAILURE_S, LOOKUPS_MAX
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru

_LOG = get_logger("registry")


class NameLookups:
    """The running lookups and the outcomes of the last ones, by name or twin id.

    Attributes:
        fresh_until: when each outcome expires. Drop an entry to make the next use ask again.
        failures: the error of each last lookup that has failed.
    """

    def __init__(
        self,
        find: Callable[[str | int], Awaitable[float]],
        announced: Callable[[str], int | None],
        clock: Callable[[], float],
        *,
        quiet: bool,
    ) -> None:
        """`find` does a lookup, and returns the seconds for which it counts. `announced` is that of `NameChanges`."""
        self._find = find
        self._announced = announced
        self._clock = clock
        self._quiet = quiet
        self.fresh_until: Lru[str | int, float] = Lru(ENTRIES_MAX)
        self.failures: Lru[str | int, RegistryUnavailable] = Lru(ENTRIES_MAX)
        self._name_lookups: dict[str | int, asyncio.Task[None]] = {}
        self._label_lookups: dict[str | int, asyncio.Task[None]] = {}
        """Kept apart from `_name_lookups`, so that senders cannot use up the limit of those."""

    async def close(self) -> None:
        """Cancel the lookups in progress."""
        await end_tasks([*self._name_lookups.values(), *self._label_lookups.values()])

    def start_if_due(self, key: str | int) -> "asyncio.Task[None] | None":
        """Return the lookup of a name or twin id, starting it if needed; `None` if the last result still counts."""
        if self._clock() < (self.fresh_until.get(key) or 0.0):
            return None
        running = self._running(key)
        if key not in running:
            if len(running) >= LOOKUPS_MAX:
                self.failures.put(key, RegistryUnavailable("too many names are being looked up: try again later"))
                return None
            running[key] = asyncio.create_task(self._look_up(key), name=f"name lookup {key}")
        return running[key]

    def _running(self, key: str | int) -> "dict[str | int, asyncio.Task[None]]":
        return self._name_lookups if isinstance(key, str) else self._label_lookups

    async def _look_up(self, key: str | int) -> None:
        announced = isinstance(key, str) and self._announced(key)
        try:
            fresh_s = await self._find(key)
            self.failures.drop(key)
        except RegistryUnavailable as error:
            before = self.failures.get(key)
            if not self._quiet and (before is None or before.detail != error.detail):
                level = logging.ERROR if isinstance(error, TwinChanged) else logging.WARNING
                event(_LOG, level, "cannot verify a site name", site=key, reason=error.detail)
            self.failures.put(key, error)
            fresh_s = FAILURE_S
        finally:
            del self._running(key)[key]
        if isinstance(key, str) and announced != self._announced(key):
            fresh_s = 0  # the directory changed during the lookup
        self.fresh_until.put(key, self._clock() + fresh_s)
