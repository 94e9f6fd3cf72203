"""Finds the pinned twins and names that the directory of a new signing key contradicts.

No pin changes: the thief of a network without a recovery key can replace its signing key too.
"""

import logging
from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple

from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.site_names import is_full_name
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.network.stored import READ_S_MAX
from rmb_peer.registry.network.void_sites import VoidSites
from rmb_peer.registry.network_view import NetworkView
from rmb_peer.registry.pins import RecordPins
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.runtime.logs import event, get_logger

LookUp = Callable[[Collection[int], Collection[str]], Awaitable[list[Entry]]]
"""Returns the verified entries of the sites that have these ids or names."""

_LOG = get_logger("registry")


class Review(NamedTuple):
    """The void `twins`, the `names` to look up again, and the ids that are the network's own `sites`."""

    twins: set[int]
    names: set[str]
    sites: set[int]


class VoidReview:
    """Compares the pins of a registry client, in its memory and in its store, with a new directory."""

    def __init__(self, registry: RelayHostedRegistry, view: NetworkView, in_memory: RecordPins) -> None:
        self._registry = registry
        self._view = view
        self._in_memory = in_memory

    async def review(self, pending: Directory, look_up: LookUp) -> Review:
        """Delete void records and conflicts if `pending` is still the view's, or raise `RegistryUnavailable`."""
        view = self._view
        store = self._registry.known_twins()
        name_pins = self._registry.name_pins()
        records = {twin.id: twin for twin in self._in_memory.twins()}
        names, _ = await name_pins.all_stored()
        accounts = {(twin.id, twin.account) for twin in records.values()}
        if store is not None:
            accounts.update((await store.accounts(READ_S_MAX)).items())
        ids = {twin_id for twin_id, _ in accounts}.union(view.guests.known)
        unknown = ids.difference(pending.removed, pending.partners.guests, [view.twin_id])
        sites = await look_up(unknown, [name for name in names if not is_full_name(name)])
        directory = Directory([*pending.entries(COMMON), *sites])
        found = Review(set(), set(), set())
        if view.pending is not pending:
            return found
        found.sites.update(filter(directory.site, ids))
        for name, (pin, conflict, _) in names.items():
            holder = _holder(directory, name)
            if conflict is not None or (pin is not None and holder not in (None, pin.twin_id)):
                found.names.add(name)
            if conflict is not None and conflict.twin_id != holder:
                await name_pins.drop_conflict(name)
        for twin_id, account in accounts:
            if twin_id != view.twin_id and not await self._is_backed(directory, twin_id, account, records.get(twin_id)):
                found.twins.add(twin_id)
                if store is not None:
                    await VoidSites(store, view.key).note([twin_id], is_due=True)
                    await store.drop_cached(twin_id)
        if found.twins:
            event(
                _LOG, logging.WARNING, "the new signing key does not admit some twins", twins=sorted(found.twins)[:20]
            )
        return found

    async def _is_backed(self, directory: Directory, twin_id: int, account: bytes, record: Twin | None) -> bool:
        if (site := directory.site(twin_id) or directory.partners.guests.get(twin_id)) is None:
            return twin_id in directory.removed
        if site.account == account:
            return True
        if record is None and (store := self._registry.known_twins()) and (saved := await store.saved_record(twin_id)):
            record = saved.twin
        return record is not None and record.descends_from(site.account) and record.descends_from(account)


def _holder(directory: Directory, name: str) -> int | None:
    if not is_full_name(name):
        return directory.holder(name)
    guest = directory.partners.holder(name)
    return None if guest is None else guest.twin_id
