"""Pins the twins to which a program's settings give rights by id, so that those rights cannot pass to a newcomer."""

import asyncio
import random
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.configured_names import RETRY_S
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.lookup_queue import LOOKUP_S_MAX
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.problems import Problem, Severity

PAUSE_S = 0.5
"""Seconds between two lookups, which leaves most of the registry's read limit to calls."""

RETRY_S_MAX = 600.0
"""The longest wait, in seconds, before the ids that still have no pin are looked up again."""


class ConfiguredIds:
    """Looks up each id that has no pin: at the start, after `wake`, and ever more rarely while it has no twin."""

    def __init__(self, wanted: Callable[[], Collection[int]]) -> None:
        """`wanted` returns the ids in the current settings."""
        self._wanted = wanted
        self._unused: set[int] = set()
        self._woken = asyncio.Event()

    def wake(self) -> None:
        """Look at the ids again, because the settings have changed."""
        self._woken.set()

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each id that has no twin."""
        remedy = "correct or delete the id, and run `rmb-peer reload`; or let that site join"
        for twin_id in sorted(self._unused):
            cause = f"The id {twin_id} in the settings matches no site, so any twin that gets that id has its rights"
            yield Problem("name_unknown", Severity.WARNING, cause, remedy)

    async def run(self, cache: CachedRegistry, *, metered: bool) -> None:
        """Keep the ids pinned until cancelled. A registry without pins, such as a file, needs nothing."""
        if (pins := cache.known_twins()) is None:
            return
        cache.listeners.append(self._note_twin)
        cache.record_listeners.append(self._note_twin)
        retry = Backoff(RETRY_S_MAX if metered else RETRY_S, RETRY_S_MAX, random.random)
        while True:
            self._woken.clear()
            is_done = False
            with suppress(RmbError):  # an outage of Redis has its own problem
                is_done = await self._pin_all(cache, pins)
            if await is_set_within(self._woken, None if is_done else retry.next_s()):
                retry.reset()

    def _note_twin(self, twin: Twin) -> None:
        if twin.id in self._unused:
            self._unused.remove(twin.id)
            self._woken.set()

    async def _pin_all(self, cache: CachedRegistry, pins: KnownTwins) -> bool:
        """Look up the ids without a pin, the new ones first, and return whether all have a twin."""
        wanted = [twin_id for twin_id in self._wanted() if twin_id not in cache.exclusions.current]
        missing = set(wanted) - (await pins.read(wanted)).keys()
        self._unused &= missing
        for twin_id in sorted(missing, key=lambda one: (one in self._unused, one)):
            with suppress(RmbError, TimeoutError):  # so has an outage of the registry
                async with asyncio.timeout(LOOKUP_S_MAX):
                    exists = await cache.pin(twin_id)
                if exists:
                    missing.remove(twin_id)
                    self._unused.discard(twin_id)
                else:
                    self._unused.add(twin_id)
            await asyncio.sleep(PAUSE_S)
            if self._woken.is_set():
                break
        return not missing
