"""A queue for requests that wait for the twin id of a site name.

Each name has its own FIFO lane, so a slow lookup neither reorders the requests to one name nor delays other names.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Generic, TypeVar

from rmb_peer.protocol.errors import LocalError, RmbError, UnknownDestination
from rmb_peer.registry.errors import NotAdmitted, RegistryUnavailable, TwinChanged, UnknownName
from rmb_peer.registry.lookup_queue import LOOKUP_S_MAX, RETRY_S
from rmb_peer.registry.site_names import SiteNames

RETRY_FOR_S = 20.0
"""Seconds for which a lookup is retried while the registry is unavailable. A registry restarts in less time."""

LOOKUPS_MAX = 64
"""Maximum number of names that are looked up at the same time. The value is an estimate."""

Item = TypeVar("Item")


class UnknownSite(LocalError):
    """A destination name that no site has. Callers see the same code as for an unknown twin id."""

    code = UnknownDestination.code


class NameQueue(Generic[Item]):
    """A queue that holds items, in order per site name, until the name is resolved. The caller limits its size."""

    def __init__(
        self,
        names: SiteNames,
        release: Callable[[list[Item], int | RmbError], Awaitable[None]],
        spawn: Callable[[Coroutine[None, None, None]], object],
    ) -> None:
        """Create an empty queue.

        Args:
            names: resolves the names.
            release: called with the items of one name, oldest first, and with the twin id or the lookup's error.
            spawn: runs a lookup in the background.
        """
        self.names = names
        self._release = release
        self._spawn = spawn
        self._lanes: dict[str, list[Item]] = {}
        self._slots = asyncio.Semaphore(LOOKUPS_MAX)

    def busy(self, name: str) -> bool:
        """Return whether items for this name are queued, so that later ones must queue behind them."""
        return name in self._lanes

    def put(self, name: str, item: Item) -> None:
        """Queue an item, and start the lookup of `name` if it is not running yet."""
        if name not in self._lanes:
            self._lanes[name] = []
            self._spawn(self._run(name))
        self._lanes[name].append(item)

    async def _run(self, name: str) -> None:
        clock = asyncio.get_running_loop().time
        until_s = clock() + RETRY_FOR_S
        outcome = await self._look_up(name)
        while _is_temporary(outcome) and clock() < until_s:
            await asyncio.sleep(RETRY_S)
            outcome = await self._look_up(name)
        while items := self._lanes[name]:
            self._lanes[name] = []
            await self._release(items, outcome)
        del self._lanes[name]

    async def _look_up(self, name: str) -> int | RmbError:
        try:
            async with asyncio.timeout(LOOKUP_S_MAX), self._slots:
                return await self.names.resolve(name)
        except UnknownName as error:
            self.names.note_rejected(name)
            return UnknownSite(str(error))
        except RmbError as error:
            return error
        except TimeoutError:
            return RegistryUnavailable(f"the registry did not resolve the name {name} within {LOOKUP_S_MAX:g} seconds")


def _is_temporary(outcome: int | RmbError) -> bool:
    return isinstance(outcome, RegistryUnavailable) and not isinstance(outcome, TwinChanged | NotAdmitted)
