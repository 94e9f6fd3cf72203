"""Keeps the `Export` facts equal to what the operator's shares cover."""

import asyncio
import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Literal, NamedTuple

from relay.directory.live import LOOK_S, LiveDirectory
from relay.directory.store import PAGE, DirectoryStore
from relay.directory.writer import DirectoryWriter, NotPrimary, Plan
from relay.network.listing import members_of
from relay.network.partners.link_state import LinkStates
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import SITES, Fact, Membership, Removal, fact_of, group_channel, removal_place
from rmb_peer.protocol.directory.partner_facts import SHARED_MAX, Export, Guest, PartnerRelay, Share, former_after
from rmb_peer.protocol.directory.partners import Partners
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("relay.partners")


async def write_all(writer: DirectoryWriter, plan: Plan) -> None:
    """Like `DirectoryWriter.change`, for any number of facts, in order. `plan` must omit those already written."""

    async def first_page() -> Sequence[Fact]:
        return (await plan())[:PAGE]

    while len(await writer.change(first_page)) == PAGE:
        pass


def withdrawals(partners: Partners, key: bytes, *, keeps_shares: bool = False) -> list[Fact]:
    """Return the facts that withdraw everything that is shared with and by a partner. A `Share` alone gives nothing."""
    facts: list[Share | Export | Guest] = [] if keeps_shares else [*partners.shares.get(key, {}).values()]
    facts += [*partners.export_places[key].facts(), *partners.guest_facts(key)]
    return [fact._replace(is_shared=False) for fact in facts if fact.is_shared]


class Exports(NamedTuple):
    """The facts that bring a partner's exports up to date, the ids that are then shared, and how many do not fit."""

    facts: list[Export]
    shared: set[int]
    over_limit: int


class Coverage:
    """Finds the sites that shares cover. It reads each group and site once, so use it for one plan only."""

    def __init__(self, store: DirectoryStore, partners: Partners) -> None:
        self._store = store
        self._partners = partners
        self._suspended: set[int] = set()
        self._groups: dict[str, set[int]] = {}
        self._holders: dict[str, int | None] = {}
        self._sites: dict[int, tuple[bytes, str | None] | None] = {}

    async def exports(self, key: bytes, shares: Iterable[Share]) -> Exports:
        """Return the exports for a partner, given all its shares."""
        shares = list(shares)
        covered = await self.sites([share.what for share in shares if share.is_shared])
        places = self._partners.export_places[key]
        before = dict(places.chosen)
        held = places.facts()
        uncovered = [export for twin, export in before.items() if twin not in covered and _is_in_force(export)]
        fates = {export.twin_id: await self._fate(export, shares) for export in uncovered}
        covered.update(twin for twin, fate in fates.items() if fate == "stays")
        waiting = {twin for twin, fate in fates.items() if fate == "waits"}
        present = {one.twin_id for one in held if one.is_shared}
        wanted: dict[int, Export] = {}
        known = (one for one in covered if one in before or not self._partners.is_excluded(one))
        left = sorted(known, key=lambda one: (one not in present, one))
        while left and (room := SHARED_MAX - len(wanted)):
            wanted |= await self._describe(key, left[:room])
            del left[:room]
        await self._describe(key, [one for one in left if one in before])  # to find the suspended ones
        wanted = {twin: await self._with_former(one, before.get(twin)) for twin, one in wanted.items()}
        over_limit = sum(not self._partners.is_excluded(one) for one in left)
        return Exports(_changes(before, held, wanted, waiting | (covered & self._suspended)), {*wanted}, over_limit)

    async def _fate(self, export: Export, shares: list[Share]) -> Literal["stays", "waits", "ends"]:
        """Decide on an export that no share covers. A restore may have lost the entries that cover it.

        An entry counts if it is later than the export, or arrived later: the export may have been signed without it.
        If the site may be in an unshared group as well as in a shared one, it waits like a suspended site.
        """
        twin = export.twin_id
        ended = [one for one in shares if not one.is_shared and (isinstance(one.what, str) or one.what == twin)]
        left = [Membership(twin, one.what, is_member=False) for one in shares if isinstance(one.what, str)]
        endings: list[Share | Membership] = [*ended, *left]
        numbered = await self._store.numbered([export.place, removal_place(twin), *(fact.place for fact in endings)])
        held = {fact_of(entry): (number, entry.version) for number, entry in numbered}
        if export not in held or any(isinstance(fact, Removal) for fact in held):
            return "ends"
        export_number, export_version = held[export]
        signed_later = {fact for fact, (_, version) in held.items() if version > export_version}
        signed_later.update(share for share in ended if share not in held)  # it is being written
        later = signed_later | {fact for fact, (number, _) in held.items() if number > export_number}
        if later.intersection([*left, Share(export.partner, twin, is_shared=False)]):
            return "ends"
        unshared = {share: Membership(twin, share.what) for share in ended if isinstance(share.what, str)}
        for share, membership in unshared.items():
            if (membership in held and share in later) or (export.is_suspended and membership in later):
                return "ends"
        if not any(export.is_suspended or share in signed_later for share in unshared):
            return "stays"
        return "waits" if any(share.is_shared and isinstance(share.what, str) for share in shares) else "ends"

    async def sites(self, named: Iterable[int | str]) -> set[int]:
        """Return the ids that these ids and groups stand for."""
        covered: set[int] = set()
        for what in named:
            covered |= {what} if isinstance(what, int) else await self._members(what)
        return covered

    async def _members(self, group: str) -> set[int]:
        if group not in self._groups:
            self._groups[group] = {one async for ids in members_of(self._store, group) for one in ids}
        return self._groups[group]

    async def _with_former(self, export: Export, before: Export | None) -> Export:
        """Add the former names that are still free. A partner cannot see that an unshared site has taken one."""
        if (former := () if before is None else former_after(before, export.name)) is None:
            return export
        self._holders |= {name: await self._store.holder(name) for name in former if name not in self._holders}
        return export._replace(former=tuple(name for name in former if self._holders[name] in (None, export.twin_id)))

    async def _describe(self, key: bytes, twin_ids: list[int]) -> dict[int, Export]:
        """Return an export for each of the sites that is a member. One without a `Site` keeps the export it has."""
        unread = [one for one in twin_ids if one not in self._sites]
        for start in range(0, len(unread), PAGE):
            part = await self._store.about_site(*(page := unread[start : start + PAGE]))
            self._suspended |= part.suspended - part.removed.keys()
            for one in page:
                site = None if part.is_excluded(one) else part.site(one)
                self._sites[one] = None if site is None else (site.account, part.name_of(one))
        described = {}
        for twin in twin_ids:
            held = self._partners.exports.get(key, {}).get(twin)
            if (found := self._sites[twin]) is not None:
                described[twin] = Export(key, twin, *found)
            elif held and _is_in_force(held) and not self._partners.is_excluded(twin):
                described[twin] = Export(key, twin, held.account, held.name)
        return described


def _is_in_force(export: Export) -> bool:
    return export.is_shared or export.is_suspended


def _changes(
    before: dict[int, Export], held: list[Export], wanted: dict[int, Export], waiting: set[int]
) -> list[Export]:
    """Return the facts after which exactly `wanted` is shared. `held` has each place's fact, old slots first."""
    spare = [one for one in held if one.twin_id not in wanted or one != before[one.twin_id]]
    withdrawn = ((one, one._replace(is_shared=False, is_suspended=one.twin_id in waiting)) for one in spare)
    facts = [new for old, new in withdrawn if new != old]
    used = {one.slot for one in held if one.slot is not None}
    spare.sort(key=lambda one: (one.twin_id in waiting, one.is_shared))
    free: Iterator[int | None] = chain(
        [None] * (SHARED_MAX - len(held) + len(used)),
        (slot for slot in range(SHARED_MAX) if slot not in used),
        (one.slot for one in spare if one.slot is not None),
    )
    placed = (one._replace(slot=before[twin].slot if twin in before else next(free)) for twin, one in wanted.items())
    return facts + [one for one in placed if one != before.get(one.twin_id)]


class ExportKeeper:
    """At the primary, updates the exports when groups, names or members change, or a gateway returns one."""

    def __init__(self, live: LiveDirectory, states: LinkStates) -> None:
        self._live = live
        self._states = states
        self._partners = live.directory.partners
        self._due = asyncio.Event()
        self._over_limit: dict[bytes, int] = {}
        self._saved: dict[bytes, int] = {}
        live.listeners.append(self._note)
        live.on_reset += [self._over_limit.clear, self._saved.clear]

    def _note(self, entries: Sequence[Entry]) -> None:
        if not all(isinstance(fact, Guest | PartnerRelay) for fact in map(fact_of, entries)):
            self._due.set()

    async def run(self) -> None:
        """Run until cancelled. The channels of sites and groups are not in memory, so their digests are compared."""
        seen: dict[str, int] | None = None
        while True:
            if self._due.is_set():
                seen = None
            self._due.clear()
            if is_needed := self._live.is_primary and bool(self._partners.shares):
                with suppress(RegistryUnavailable, NotPrimary):  # both are reported elsewhere
                    if (digests := await self._live.store.digests(self._channels())) != seen:
                        await self._update()
                        seen = digests
            await is_set_within(self._due, LOOK_S / 2 if is_needed else None)

    def _channels(self) -> list[str]:
        shares = (share for of_one in self._partners.shares.values() for share in of_one.values() if share.is_shared)
        return [SITES, *{group_channel(share.what) for share in shares if isinstance(share.what, str)}]

    async def _update(self) -> None:
        await write_all(self._live.writer, self._plan)
        for key, count in list(self._over_limit.items()):
            if count != self._saved.get(key):
                await self._states.set_not_exported(key, count)
                self._saved[key] = count
                if count:
                    text = f"sites are not shared, because a partner can get only {SHARED_MAX}"
                    event(_LOG, logging.WARNING, text, partner=self._partners.known[key].name, count=count)

    async def _plan(self) -> Sequence[Fact]:
        await self._live.sync()
        partners = self._partners
        coverage = Coverage(self._live.store, self._partners)
        facts: list[Fact] = []
        for key, partner in list(partners.known.items()):
            if partner.is_active:
                changed, _, self._over_limit[key] = await coverage.exports(key, partners.shares.get(key, {}).values())
                facts += changed
            else:
                facts = facts + withdrawals(partners, key, keeps_shares=True)
                self._over_limit[key] = 0
        return facts
