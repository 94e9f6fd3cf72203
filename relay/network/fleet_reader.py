"""Reads all sites for the status page, only while it is open, and so slowly that messages hardly wait for it."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from relay.network.fleet import Fleet
from relay.network.listing import SiteListing
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.tasks import is_set_within

PAGE = 50
"""Number of sites that are read at once. Messages wait while a page is parsed."""

REST = 12
"""The pause after a page, as a multiple of the time that the page took. So a busy relay reads more slowly."""

FIRST_REST = 2
"""`REST` of the first reading, for which a viewer waits."""

PAUSE_S_MAX = 3.0

FIRST_S = 1.0
"""Seconds for which the rest of the status page waits for the first reading."""

CLOSED_S = 5.0
"""Seconds without a viewer after which the next one waits `FIRST_S` for a new reading."""

IDLE_S = 60.0
"""Seconds without a viewer after which the latest reading is too old to show."""


class FleetReader:
    """The latest reading of the sites, which all viewers of a process share."""

    def __init__(self, listing: SiteListing, count: Callable[[], Awaitable[int]], now_s: Callable[[], float]) -> None:
        """Read from `listing`; `count` returns the number of sites, and `now_s` Unix seconds."""
        self._count = count
        self._listing = listing
        self._now_s = now_s
        self._latest: Fleet | None = None
        self._wanted = asyncio.Event()
        self._has_read = asyncio.Event()

    async def latest(self) -> Fleet | None:
        """Ask for a new reading, and return the latest; `None` if it has failed. The first may be incomplete."""
        self._wanted.set()
        await is_set_within(self._has_read, FIRST_S)
        return self._latest

    async def run(self) -> None:
        """Read on demand, until cancelled."""
        while True:
            if not await is_set_within(self._wanted, CLOSED_S):
                self._has_read.clear()
            if not await is_set_within(self._wanted, IDLE_S):
                self._latest = None
                await self._wanted.wait()
            self._latest = await self._read()
            self._has_read.set()
            self._wanted.clear()

    async def _read(self) -> Fleet | None:
        fleet = Fleet(self._now_s())
        self._latest = self._latest or fleet
        resumed_s = time.monotonic()
        try:
            async for sites in self._listing.problems_first(PAGE):
                fleet.add(sites)
                if not sites and len(fleet.twins) == await self._count():
                    break  # the search for sites without a name would read all sites again
                rest = FIRST_REST if self._latest is fleet else REST
                await asyncio.sleep(min(PAUSE_S_MAX, rest * (time.monotonic() - resumed_s)))
                resumed_s = time.monotonic()
        except RegistryUnavailable:
            return None
        fleet.is_complete = True
        return fleet
