"""Translation between site names and twin ids, from a local table, pinned names and a registry."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from typing import TypeVar

from rmb_peer.protocol.site_names import check_site_name, is_full_name
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.cached import ENTRIES_MAX, FAILURE_S, HURRY_S
from rmb_peer.registry.errors import NameOfGroup, RegistryUnavailable, TwinChanged, UnknownGuest, UnknownName
from rmb_peer.registry.name_changes import NameChanges
from rmb_peer.registry.name_labels import NameLabels
from rmb_peer.registry.name_lookups import NameLookups
from rmb_peer.registry.name_pins import NamePins, StoredName
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru

RECHECK_S = 60.0
"""Seconds after which a name that is in use, or a twin without a name, is looked up in the registry again."""

METERED_RECHECK_S = 300.0
"""Replaces `RECHECK_S` on a link that is paid by volume. Names in the settings are in use even while it is idle."""

CONFIRM_S = 6.0
"""Seconds for which the first use of an unconfirmed pin waits for the registry. It is less than `LOOKUP_S_MAX`."""

REJECTED_S = 600.0
"""Seconds for which `was_rejected` remembers a request."""

T = TypeVar("T")

_LOG = get_logger("registry")


class SiteNames:
    """The names of sites as one program sees them.

    The local table takes precedence in both directions. `resolve` pins a name from the registry to its twin and key, in
    the store that `Registry.remember` was given. It then resolves even if the registry is unavailable or has lost the
    name. Only the settings and local callers may cause that call.

    `name_of` only labels a twin, such as a sender. It stores nothing, and never decides whom a name stands for.

    A full name such as `warehouse@acme` comes from the copy of the directory, and is pinned in the same way. A guest
    has no other name: the local table does not apply to it.

    Attributes:
        changes: the names that have got another holder.
        table_changed: set when the result of `table` has changed.
        guest_listeners: called when a full name may have begun to stand for another twin.
        holder_listeners: called when `peek_id` or `holders` may have a new result.
    """

    def __init__(
        self,
        registry: Registry,
        local_table: Mapping[str, int],
        *,
        clock: Callable[[], float] = time.monotonic,
        metered: bool = False,
        quiet: bool = False,
        excluded: Collection[int] = (),
        follow: bool = False,
    ) -> None:
        """Create the translator; `local_table` maps names to twin ids, and `metered` makes rechecks rarer.

        With `quiet`, failed lookups are not logged, because the caller reports them. `excluded` is a live view of the
        deleted and suspended twins. `follow` is the setting `follow-names`.
        """
        self._excluded = excluded
        self._recheck_s = METERED_RECHECK_S if metered else RECHECK_S
        self.table_changed = asyncio.Event()
        self.guest_listeners: set[Callable[[], None]] = set()
        self.holder_listeners: set[Callable[[], None]] = set()
        self._registry = registry
        self._view = view = registry.network()
        self._guests: Collection[int] = () if view is None else view.guests.known
        if view is not None:
            view.guests.listeners.append(self._guest_changed)
            view.name_listeners.append(self._name_changed)
            view.void_listeners.append(self._key_replaced)
        self.changes = NameChanges(view, follow, excluded)
        self._local_ids = dict(local_table)
        self._local_names = {twin_id: name for name, twin_id in reversed(self._local_ids.items())}
        self._groups: Collection[str] = ()
        self._ids: dict[str, int] = {}
        """The names that this program has resolved."""
        self._pinned: dict[str, int] = {}
        """The twin of each confirmed pin, also if it is not checked yet or in conflict."""
        self._holders: dict[str, frozenset[int]] = {}
        self._claimants: dict[str, int] = {}
        """For each stored name, the last other twin that was seen under it. It is one of the holders."""
        self._replacements = 0
        """How often the signing key was replaced. A lookup that was in progress then may have a void result."""
        self._labels = NameLabels(self.table_changed.set)
        self._last_labelled: Lru[str, int] = Lru(ENTRIES_MAX)
        self._clock = clock
        self._rejected_s: Lru[str, float] = Lru(ENTRIES_MAX)
        self._lookups = NameLookups(self._find, self.changes.announced, clock, quiet=quiet)

    async def load(self) -> None:
        """Read the stored names for `holders`, `pinned_id` and `peek_name`. A failure is logged."""
        if (pins := self._registry.name_pins()) is None:
            return
        try:
            stored, names = await pins.all_stored()
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot load the pinned names", reason=error.detail)
            return
        for name, one in stored.items():
            self._note(name, one)
        for twin_id, name in names.items():
            if stored[name].is_confirmed:
                self._label(twin_id, name)

    def hide(self, groups: Collection[str]) -> None:
        """Make the names of the settings' groups stand for no site of the registry, and label none."""
        self._groups = groups
        for name in groups:
            self._unresolve(name)
            self._lookups.fresh_until.drop(name)
            self._labels.drop_name(name)
            self.changes.conflicts.pop(name, None)

    def table(self) -> dict[int, str]:
        """Return the name of each twin that is known without a lookup."""
        local = {twin_id: name for twin_id, name in self._local_names.items() if twin_id not in self._guests}
        return self._labels.by_twin | local

    def pinned_names(self) -> dict[int, list[str]]:
        """Return the names that are pinned to each twin. A renamed site keeps its earlier ones."""
        names: dict[int, list[str]] = {}
        for name, twin_id in sorted(self._pinned.items()):
            names.setdefault(twin_id, []).append(name)
        return names

    def peek_id(self, name: str) -> int | None:
        """Return the twin id of a name if `resolve` has found it, and it is not in conflict. Never blocks.

        A known name is checked again in the background every `RECHECK_S`.
        """
        if (twin_id := self._local_ids.get(name)) is not None:
            return None if twin_id in self._guests else twin_id
        if (twin_id := self._ids.get(name)) is not None:
            self._lookups.start_if_due(name)
        return twin_id

    def peek_destination(self, name: str) -> int | None:
        """Like `peek_id`, but leave the name of an excluded twin to `resolve`: a new site may have taken it.

        The same applies to a guest that may not be reached: it may just have been shared.
        """
        if name not in self._local_ids and self._ids.get(name) in self._excluded:
            self._lookups.fresh_until.drop(name)
            return None
        twin_id = self.peek_id(name)
        return None if twin_id in self._guests and self._is_refused(twin_id) else twin_id

    def pinned_id(self, name: str) -> int | None:
        """Return the twin to which earlier messages for a name went. Unlike `peek_id`, it may be out of date."""
        return self._local_ids.get(name) or self._ids.get(name) or self._pinned.get(name)

    def is_trusted(self, name: str, twin_id: int) -> bool:
        """Return whether the pins let a name stand for a twin to which the directory gives it."""
        return self.changes.follows or self.pinned_id(name) in (None, twin_id)

    def current_id(self, name: str) -> int | None:
        """Like `pinned_id`, but `None` if new durable messages must wait, because that twin has lost the name."""
        twin_id = self.pinned_id(name)
        is_lost = self._is_disputed(name) or self.changes.awaits_successor(twin_id)
        return None if is_lost and name not in self._local_ids else twin_id

    async def review(self) -> bool:
        """Look up the names whose new holder was announced or accepted; return whether any were in dispute."""
        pins = self._registry.name_pins()
        conflicts = self.changes.conflicts
        disputed = list(filter(self._is_disputed, self._pinned | conflicts))
        for name in disputed:
            with suppress(RegistryUnavailable):  # the next call tries again
                is_known = name in conflicts and self._lookups.fresh_until.get(name)
                if not (is_known and pins and (await pins.stored(name)).conflict):
                    self._lookups.start_if_due(name)
        return bool(disputed)

    async def review_rules(self, full_names: Collection[str]) -> bool:
        """See `NameChanges.review_rules`. This pins nothing."""
        pins = self._registry.name_pins()
        return pins is not None and await self.changes.review_rules(pins, full_names)

    def _is_disputed(self, name: str) -> bool:
        if name in self._ids or name in self._local_ids or name in self._groups:
            return False
        return self.changes.has_moved(name, self._pinned.get(name))

    def holders(self, name: str) -> Collection[int]:
        """Return the twins that a deny rule with this name applies to. Never blocks.

        These are the pinned twin, those pinned before it, and a twin to which the registry has given the name since.
        """
        twin_id = self._local_ids.get(name)
        return self._holders.get(name, ()) if twin_id is None else (twin_id,)

    def peek_name(self, twin_id: int) -> str | None:
        """Return the name of a twin if it is known. Never blocks.

        A known name is checked again in the background every `RECHECK_S`.
        """
        if twin_id in self._guests:
            return self._label_guest(twin_id)
        if (name := self._local_names.get(twin_id)) is None and (name := self._labels.by_twin.get(twin_id)) is not None:
            self._lookups.start_if_due(twin_id)
        return name

    async def resolve(self, name: str) -> int:
        """Return the twin id of a name, and pin it on first use.

        Raises:
            BadRequest: `name` is neither a site name nor a full name.
            UnknownName: no site has this name, or (`NameOfGroup`) a group hides it.
            RegistryUnavailable: the name is not known yet and the registry does not respond, or (`TwinChanged`) the
                registry gives a pinned name to another twin or key.
        """
        unconfirmed = None
        if is_full_name(name):
            unconfirmed = await self._confirm_directory(name)
        elif (twin_id := self._local_ids.get(check_site_name(name))) is not None:
            if twin_id in self._guests:
                label = self._label_guest(twin_id)
                raise UnknownGuest(f"[names] gives {name} to {label}, a partner's site: remove it, and use that name")
            return twin_id
        if name not in self._groups and (lookup := self._lookups.start_if_due(name)) is not None:
            await asyncio.wait([lookup])
        if name in self._groups:
            raise NameOfGroup(name)
        if (twin_id := self._ids.get(name)) is not None:
            return twin_id
        if (failure := self._lookups.failures.get(name)) is not None:
            raise type(failure)(failure.detail)
        if unconfirmed is not None:
            raise RegistryUnavailable(unconfirmed)
        raise self._view.guests.unknown(name) if self._view is not None and "@" in name else UnknownName(name)

    async def name_of(self, twin_id: int) -> str | None:
        """Return the name of a twin; `None` if it has none, or the name cannot be verified now."""
        is_known = twin_id in self._local_names or twin_id in self._guests
        if not is_known and (lookup := self._lookups.start_if_due(twin_id)) is not None:
            await asyncio.wait([lookup])
        if twin_id in self._guests:
            return self._label_guest(twin_id)
        return self._local_names.get(twin_id) or self._labels.by_twin.get(twin_id)

    def note_rejected(self, name: str) -> None:
        """Note that a request has failed because no site has this name."""
        self._rejected_s.put(name, self._clock())

    def was_rejected(self, name: str) -> bool:
        """Return whether `note_rejected` got this name within the last `REJECTED_S`."""
        at_s = self._rejected_s.get(name)
        return at_s is not None and self._clock() - at_s < REJECTED_S

    def was_unanswered(self, twin_id: int) -> bool:
        """Return whether the registry was unavailable at the last lookup of a twin's name."""
        return not isinstance(self._lookups.failures.get(twin_id), TwinChanged | None)

    def expire(self, twin_id: int) -> None:
        """Make the next use of a twin's name ask the registry again."""
        self._lookups.fresh_until.drop(twin_id)

    def expire_names(self) -> None:
        """Make the next use of each name ask the registry again."""
        for name in self._ids:
            self._lookups.fresh_until.drop(name)

    async def close(self) -> None:
        """Cancel the lookups in progress. The registry stays open."""
        if self._view is not None and self._guest_changed in self._view.guests.listeners:
            self._view.guests.listeners.remove(self._guest_changed)
            self._view.name_listeners.remove(self._name_changed)
            self._view.void_listeners.remove(self._key_replaced)
        await self._lookups.close()

    async def _confirm_directory(self, full_name: str) -> str | None:
        """Update the directory unless a full name leads to a reachable guest; return why that failed, if it did."""
        if self._view is None:
            raise UnknownGuest(
                f"{full_name} names a site of a partner network, but `registry` is not network:KEY: "
                "only sites of a named network have partners"
            )
        guest = self._view.directory.partners.holder(full_name)
        return await self._view.guests.confirm() if guest is None or self._is_refused(guest.twin_id) else None

    def _is_refused(self, twin_id: int | None) -> bool:
        return self._view is not None and self._view.guests.refusal(twin_id or 0) is not None

    def _label_guest(self, twin_id: int) -> str:
        """Label a guest with its full name, or like `7@acme` if that name is pinned to another twin."""
        assert self._view is not None
        name = self._view.directory.partners.label(twin_id)
        if (pinned := self._pinned.get(name)) not in (None, twin_id):
            name = f"{twin_id}@{name.partition('@')[2]}"
        if self._labels.by_twin.get(twin_id) != name:
            self._labels.put(twin_id, name, pinned=pinned == twin_id)
        return name

    def _key_replaced(self, twins: Collection[int], names: Collection[str]) -> None:
        """Forget what was looked up under the former signing key. The pins stay."""
        self._replacements += 1
        self._lookups.fresh_until.clear()
        for twin_id in set(self._labels.by_twin).difference(self._guests):
            self._labels.drop_twin(twin_id)
            if twin_id not in twins:
                self._lookups.start_if_due(twin_id)
        of_void_twins = [name for name, twin_id in self._pinned.items() if twin_id in twins]
        for name in {*names, *of_void_twins, *self.changes.conflicts}.difference(self._local_ids, self._groups):
            self._unresolve(name)
            self._lookups.start_if_due(name)
            self.changes.tell(name)

    def _name_changed(self, name: str) -> None:
        holder = self.changes.announced(name)
        self._lookups.fresh_until.drop(name)
        self.expire(holder or 0)
        if holder not in (None, self._ids.get(name)) or self.changes.loss(name, self._ids.get(name)):
            self._unresolve(name)
            if name in self._pinned:
                self.changes.tell(name)

    def _guest_changed(self, twin_id: int) -> None:
        assert self._view is not None
        for used in tuple(self.changes.names_of.get(twin_id, ())):
            self._name_changed(used)
        if (name := self._view.directory.partners.full_name(twin_id)) is not None:
            self._name_changed(name)
            if self._ids.get(name) != twin_id:
                self._unresolve(name)
                _tell(self.guest_listeners)
        if twin_id in self._labels.by_twin:
            self._label_guest(twin_id)

    async def _find(self, key: str | int) -> float:
        await (self._find_twin(key) if isinstance(key, str) else self._find_name(key))
        may_register_soon = isinstance(key, str) and key not in self._ids
        return FAILURE_S if may_register_soon else self._recheck_s

    async def _find_twin(self, name: str) -> None:
        announced = self.changes.announced(name)
        was_disputed = name in self._pinned and self._is_disputed(name)
        before = self.pinned_id(name)
        replacements = self._replacements
        if (pins := self._registry.name_pins()) is None:
            twin = await self._registry.get_by_name(name)
            twin_id, is_listed = (None, False) if twin is None else (twin.id, True)
            self._note(name, StoredName(used_for=frozenset(() if twin is None else (twin.id,))))
        else:
            try:
                twin_id, is_listed = await (self._find_guest if "@" in name else self._find_pinned)(name, pins)
            except TwinChanged:
                self._unresolve(name)  # the pinned twin keeps the name as a caller
                self._note(name, await pins.stored(name))
                raise
            self._note(name, await pins.stored(name))
        if (holder := self.changes.announced(name)) != announced or replacements != self._replacements:
            await self._find_twin(name)
            return
        if loss := self.changes.loss(name, twin_id):
            self._unresolve(name)
            raise loss
        if twin_id is not None and not is_listed and holder not in (None, twin_id):
            self._unresolve(name)
            raise RegistryUnavailable(f"{name} has moved to twin {holder}, whose record is not available yet")
        self._labels.drop_name(name, unless_of=twin_id)
        if twin_id is None or name in self._groups:
            self._unresolve(name)
            return
        self._ids[name] = twin_id
        _tell(self.holder_listeners)
        if is_listed:
            self._label(twin_id, name)
        if was_disputed or before not in (None, twin_id):
            self.changes.tell(name)

    async def _find_guest(self, name: str, pins: NamePins) -> tuple[int | None, bool]:
        """Like `_find_pinned`, for a full name. It needs no record, so it works while the partner is offline."""
        assert self._view is not None
        pin = (await pins.stored(name)).pin
        partners = self._view.directory.partners
        guest = partners.holder(name)
        if guest is None or guest.twin_id not in partners.shared_by(guest.partner):
            former = pin or guest
            return None if former is None else former.twin_id, False
        twin = Twin(guest.twin_id, guest.account, frozenset(), None)
        if pin is not None and pin.twin_id == twin.id and not pin.fits(twin):  # only a record can show a handover
            twin = (await _try(self._registry.get(twin.id), CONFIRM_S))[1] or twin
        await self.changes.check(pins, name, pin, twin)
        return guest.twin_id, True

    async def _find_pinned(self, name: str, pins: NamePins) -> tuple[int | None, bool]:
        """Return the twin that a name stands for, and whether the registry lists it under this name now."""
        stored = await pins.stored(name)
        self._note(name, stored)
        pin = stored.pin
        asking = self._registry.get_by_name(name)
        wait_s = HURRY_S if stored.is_confirmed and not self._is_disputed(name) else CONFIRM_S
        answered, twin = (True, await asking) if pin is None else await _try(asking, wait_s)
        if twin is not None:
            await self.changes.check(pins, name, pin, twin)
            self._claimants.pop(name, None)
            return twin.id, True
        if pin is None:
            if not stored.used_for and (former := self._last_labelled.get(name)) is not None:
                await pins.note_holder(name, former)  # or it could give up its name to make a deny rule match everybody
            return None, False
        if stored.conflict is not None:
            raise await pins.explain(name, pin, stored.conflict)
        if answered and not stored.is_confirmed:
            raise await pins.contradicted(name, pin, pin)
        if answered and (holder := (await _try(self._registry.get(pin.twin_id)))[1]) is not None:
            await pins.check(name, holder, current=False)
        return pin.twin_id, False

    async def _find_name(self, twin_id: int) -> None:
        pins = self._registry.name_pins()
        replacements = self._replacements
        pinned = None if pins is None else await pins.name_of(twin_id)
        asking = self._registry.name_of(twin_id)
        answered, listed = (True, await asking) if pinned is None else await _try(asking)
        name = listed or pinned
        if pins is not None and name is not None and name not in self._local_ids:
            reading = self._registry.get(twin_id)
            twin = await reading if name != pinned else (await _try(reading))[1]
            stored = await pins.stored(name)
            pin = stored.pin
            is_pinned = pin is not None and (pin.twin_id == twin_id if twin is None else pin.fits(twin))
            if listed is not None and stored.holders and twin_id not in stored.holders:
                self._claimants[name] = twin_id
                self._note(name, stored)
                self._lookups.fresh_until.drop(name)
            if listed is None:
                name = name if is_pinned and (stored.is_confirmed or not (answered or stored.conflict)) else None
            elif pin is not None and not is_pinned:
                self._labels.drop_twin(twin_id)
                raise TwinChanged(
                    f"twin {twin_id} is listed as {name}, which was {pin}: run `rmb-peer twin show {name}`"
                )
        if replacements != self._replacements:
            await self._find_name(twin_id)
        elif name is None:
            self._labels.drop_twin(twin_id)
        else:
            self._label(twin_id, name)

    def _note(self, name: str, stored: StoredName) -> None:
        if name not in self._local_ids:
            self.changes.note(name, stored)
        if stored.holders:
            claimant = self._claimants.get(name)
            self._holders[name] = stored.holders if claimant is None else stored.holders | {claimant}
        else:
            self._holders.pop(name, None)
        if stored.pin is not None and stored.is_confirmed:
            self._pinned[name] = stored.pin.twin_id
        _tell(self.holder_listeners)

    def _unresolve(self, name: str) -> None:
        if self._ids.pop(name, None) is not None:
            _tell(self.holder_listeners)

    def _label(self, twin_id: int, name: str) -> None:
        if twin_id in self._guests:
            name = self._label_guest(twin_id)
            self._labels.put(twin_id, name, pinned=self.pinned_id(name) == twin_id)
        elif name in self._local_ids or name in self._groups:  # the settings decide what this name means
            self._labels.drop_twin(twin_id)
        else:
            self._labels.put(twin_id, name, pinned=self.pinned_id(name) == twin_id)
            self._last_labelled.put(name, twin_id)


async def _try(lookup: Awaitable[T], wait_s: float = HURRY_S) -> tuple[bool, T | None]:
    """Return whether the registry answered a lookup in time, and its result."""
    with suppress(RegistryUnavailable, TimeoutError):
        async with asyncio.timeout(wait_s):
            return True, await lookup
    return False, None


def _tell(listeners: Collection[Callable[[], None]]) -> None:
    for listener in tuple(listeners):
        listener()
