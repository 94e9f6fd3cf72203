"""Translation between site names and twin ids, from a local table, pinned names and a registry."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TypeVar

from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.registry.base import Registry, RegistryUnavailable, TwinChanged
from rmb_peer.registry.cached import ENTRIES_MAX, FAILURE_S, HURRY_S, LOOKUPS_MAX
from rmb_peer.registry.errors import UnknownName
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.tasks import end_tasks

RECHECK_S = 60.0
"""Seconds after which a name that is in use, or a twin without a name, is looked up in the registry again."""

METERED_RECHECK_S = 300.0
"""Replaces `RECHECK_S` on a link that is paid by volume. Names in the settings are in use even while it is idle."""

T = TypeVar("T")

_LOG = get_logger("registry")


class SiteNames:
    """The names of sites as one program sees them.

    The local table takes precedence in both directions. A name from the registry is pinned to its twin and key on first
    use, in the store that `Registry.remember` was given. It then resolves even if the registry is unavailable or has
    lost the name.

    Attributes:
        on_change: called when the result of `table` has changed.
    """

    def __init__(
        self,
        registry: Registry,
        local_table: Mapping[str, int],
        *,
        clock: Callable[[], float] = time.monotonic,
        metered: bool = False,
    ) -> None:
        """Create the translator; `local_table` maps names to twin ids, and `metered` makes rechecks rarer."""
        self._recheck_s = METERED_RECHECK_S if metered else RECHECK_S
        self.on_change: Callable[[], None] = lambda: None
        self._registry = registry
        self._clock = clock
        self._local_ids = dict(local_table)
        self._local_names = {twin_id: name for name, twin_id in reversed(self._local_ids.items())}
        self._ids: dict[str, int] = {}
        self._names: dict[int, str] = {}
        self._holders: dict[str, int] = {}
        """The inverse of `_names`. Unlike `_ids`, it lacks a twin's former names and keeps contradicted ones."""
        self._fresh_until: Lru[str | int, float] = Lru(ENTRIES_MAX)
        self._failures: Lru[str | int, RegistryUnavailable] = Lru(ENTRIES_MAX)
        self._lookups: dict[str | int, asyncio.Task[None]] = {}

    async def load(self) -> None:
        """Read all pinned names, so that `peek_id` and `peek_name` know them from the start. A failure is logged."""
        if (pins := self._registry.name_pins()) is None:
            return
        try:
            self._ids, names = await pins.read_all()
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot load the pinned names", reason=error.detail)
            return
        for twin_id, name in names.items():
            self._set_name(twin_id, name)

    def table(self) -> dict[int, str]:
        """Return the name of each twin that is known without a lookup."""
        return self._names | self._local_names

    def peek_id(self, name: str) -> int | None:
        """Return the twin id of a name if it is known, and the registry does not contradict it. Never blocks.

        A known name is checked again in the background every `RECHECK_S`.
        """
        if (twin_id := self._local_ids.get(name)) is None and (twin_id := self._ids.get(name)) is not None:
            self._lookup_if_due(name)
        return twin_id

    def peek_name(self, twin_id: int) -> str | None:
        """Return the name of a twin if it is known. Never blocks.

        A known name is checked again in the background every `RECHECK_S`.
        """
        if (name := self._local_names.get(twin_id)) is None and (name := self._names.get(twin_id)) is not None:
            self._lookup_if_due(twin_id)
        return name

    async def resolve(self, name: str) -> int:
        """Return the twin id of a name.

        Raises:
            BadRequest: `name` is not a valid site name.
            UnknownName: no site has this name.
            RegistryUnavailable: the name is not known yet and the registry does not respond, or (`TwinChanged`) the
                registry gives a pinned name to another twin or key.
        """
        if (twin_id := self._local_ids.get(check_site_name(name))) is not None:
            return twin_id
        if (lookup := self._lookup_if_due(name)) is not None:
            await asyncio.wait([lookup])
        if (twin_id := self._ids.get(name)) is not None:
            return twin_id
        if (failure := self._failures.get(name)) is not None:
            raise type(failure)(failure.detail)
        raise UnknownName(name)

    async def name_of(self, twin_id: int) -> str | None:
        """Return the name of a twin; `None` if it has none, or the name cannot be verified now."""
        if twin_id not in self._local_names and (lookup := self._lookup_if_due(twin_id)) is not None:
            await asyncio.wait([lookup])
        return self._local_names.get(twin_id) or self._names.get(twin_id)

    def expire(self, twin_id: int) -> None:
        """Make the next use of a twin's name ask the registry again."""
        self._fresh_until.drop(twin_id)

    async def close(self) -> None:
        """Cancel the lookups in progress. The registry stays open."""
        await end_tasks(list(self._lookups.values()))

    def _lookup_if_due(self, key: str | int) -> "asyncio.Task[None] | None":
        """Return the lookup of a name or twin id, starting it if needed; `None` if the last result still counts."""
        if self._clock() < (self._fresh_until.get(key) or 0.0):
            return None
        if key not in self._lookups:
            if len(self._lookups) >= LOOKUPS_MAX:
                self._failures.put(key, RegistryUnavailable("too many names are being looked up: try again later"))
                return None
            self._lookups[key] = asyncio.create_task(self._look_up(key), name=f"name lookup {key}")
        return self._lookups[key]

    async def _look_up(self, key: str | int) -> None:
        fresh_s = self._recheck_s
        try:
            await (self._find_twin(key) if isinstance(key, str) else self._find_name(key))
            self._failures.drop(key)
        except RegistryUnavailable as error:
            before = self._failures.get(key)
            if before is None or before.detail != error.detail:
                level = logging.ERROR if isinstance(error, TwinChanged) else logging.WARNING
                event(_LOG, level, "cannot verify a site name", site=key, reason=error.detail)
            self._failures.put(key, error)
            fresh_s = FAILURE_S
        finally:
            del self._lookups[key]
        if isinstance(key, str) and key not in self._ids:
            fresh_s = FAILURE_S  # the site may be about to register
        self._fresh_until.put(key, self._clock() + fresh_s)

    async def _find_twin(self, name: str) -> None:
        pins = self._registry.name_pins()
        pin = None if pins is None else await pins.pin_of(name)
        asking = self._registry.get_by_name(name)
        twin = await (asking if pin is None else _or_none(asking))
        try:
            if pins is not None and twin is not None:
                await pins.check(name, twin)
            elif pins is not None and pin is not None and (holder := await _or_none(self._registry.get(pin.twin_id))):
                await pins.check(name, holder, current=False)
        except TwinChanged:
            self._ids.pop(name, None)  # the pinned twin keeps the name as a caller
            raise
        if twin is not None:
            self._set_id(name, twin.id)
            self._set_name(twin.id, name)
        elif pin is not None:
            self._set_id(name, pin.twin_id)
        else:
            self._drop(name)

    async def _find_name(self, twin_id: int) -> None:
        pins = self._registry.name_pins()
        pinned = None if pins is None else await pins.name_of(twin_id)
        asking = self._registry.name_of(twin_id)
        listed = await (asking if pinned is None else _or_none(asking))
        name = listed or pinned
        if pins is not None and name is not None and name not in self._local_ids:
            reading = self._registry.get(twin_id)
            twin = await (reading if name != pinned else _or_none(reading))
            pin = await pins.pin_of(name)
            if twin is not None and (listed or (pin and pin.twin_id == twin_id)):
                try:
                    await pins.check(name, twin, current=listed is not None)
                except TwinChanged:
                    self._set_name(twin_id, None)
                    self._fresh_until.drop(name)
                    raise
            elif pin is None or pin.twin_id != twin_id:
                name = None
        if listed is not None and name == listed:
            self._set_id(listed, twin_id)
        self._set_name(twin_id, name)

    def _set_id(self, name: str, twin_id: int) -> None:
        if self._holders.get(name) != twin_id:
            self._drop(name)
        self._ids[name] = twin_id

    def _drop(self, name: str) -> None:
        self._ids.pop(name, None)
        if (twin_id := self._holders.get(name)) is not None:
            self._set_name(twin_id, None)

    def _set_name(self, twin_id: int, name: str | None) -> None:
        if name in self._local_ids:  # the local table decides which twin has this name
            name = None
        if self._names.get(twin_id) == name:
            return
        if (before := self._names.pop(twin_id, None)) is not None:
            del self._holders[before]
        if name is not None:
            if (other := self._holders.get(name)) is not None:
                del self._names[other]
            self._names[twin_id], self._holders[name] = name, twin_id
        self.on_change()


async def _or_none(lookup: Awaitable[T]) -> T | None:
    """Return the result of a registry lookup, or `None` if the registry is slow or unavailable."""
    with suppress(RegistryUnavailable, TimeoutError):
        async with asyncio.timeout(HURRY_S):
            return await lookup
    return None
