"""Verifies what another relay of the network sends, and stores what is newer. Nothing is deleted for being absent."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

from relay.directory.live import LiveDirectory
from relay.directory.store import PAGE, DirectoryStore
from relay.registry.errors import TwinDeleted, VersionNotGreater
from relay.registry.mirror.copy import CopyingStore
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import removal_place, site_place
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import RegistryRefused

_SLICE = 50
"""Number of signatures that are verified before other tasks may run."""


class NoSite(RegistryRefused):
    """Error for a record of a twin that this copy of the directory does not list."""


async def merge_verified(
    live: LiveDirectory, values: Iterable[Any], reject: Callable[[Exception], None]
) -> list[Entry]:
    """Merge and return the entries, given as JSON, that the signing key has signed; call `reject` for each other."""
    parsed = []
    entries = []
    for value in values:
        try:
            parsed.append(Entry.from_json(value))
        except BadRequest as error:
            reject(error)
    keys = await live.learn(parsed)
    directory = live.store
    held = set(await directory.get(entry.place for entry in parsed))  # each entry comes back from every other relay
    for count, entry in enumerate((one for one in parsed if one not in held), 1):
        if not count % _SLICE:
            await asyncio.sleep(0)
        try:
            keys.verify(entry)
            entries.append(entry)
        except InvalidSignature as error:
            reject(error)
    for start in range(0, len(entries), PAGE):
        await directory.receive(entries[start : start + PAGE])
    return [*held.intersection(parsed), *entries]


def _has_later_root(twin: Twin, kept: Twin, from_primary: bool) -> bool:
    """Return whether a record wins at any version. A replaced root may have signed anything while this relay lagged.

    That includes a handover to another account. Of two handovers, the primary's counts.
    """
    if kept.descends_from(twin.account):
        return False
    is_fork = any(twin.descends_from(root.account) for root in kept.roots)
    return twin.descends_from(kept.account) or (from_primary and is_fork)


class PeerRecords(CopyingStore):
    """This relay's own registry, as a target for the records and names of the other relays."""

    def __init__(self, redis: Store, directory: DirectoryStore, on_change: Callable[[], None]) -> None:
        """Write to the registry in `redis`, and call `on_change` after each change."""
        self._directory = directory
        self._on_change = on_change
        super().__init__(redis)

    def stir(self) -> None:
        self._on_change()

    async def copy_record(self, record: SignedTwin, *, from_primary: bool) -> None:
        """Store a record if it is later than the one here. Store its prekey if that is newer.

        Raises:
            InvalidSignature: the twin did not sign the record.
            RegistryRefused: the record is not that of the site in the directory, or conflicts with one here.
        """
        twin = record.twin
        kept = await self.signed(record.twin.id)
        if kept is None or kept.twin != twin:
            has_later_root = kept is not None and _has_later_root(twin, kept.twin, from_primary)
            if kept is not None and not has_later_root and (twin.version, from_primary) <= (kept.twin.version, False):
                return
            part = Directory(await self._directory.get([site_place(twin.id), removal_place(twin.id)]))
            if twin.id in part.removed:
                return
            if (site := part.site(twin.id)) is None:
                raise NoSite(f"the directory does not list twin {twin.id}")
            record.verify()
            is_successor = kept is None or has_later_root or twin.account == kept.twin.account
            if not (twin.descends_from(site.account) and is_successor):
                raise RegistryRefused(f"the record of twin {twin.id} does not descend from its account")
            if not from_primary and (other := await self.id_of(twin.account)) not in (None, twin.id):
                raise RegistryRefused(f"the account of twin {twin.id} is also that of twin {other}")
            try:
                await self._replace(record, kept, site.account)
            except (VersionNotGreater, TwinDeleted):  # another writer was faster
                return
        await self._copy_prekey(twin, kept)

    async def take_returned(self, record: SignedTwin) -> bool:
        """Store a missed record that a site has sent; return whether it is stored."""
        if (kept := await self.get(record.twin.id)) and record.twin.descends_from(kept.account):
            await self.copy_record(record, from_primary=False)
        return await self.get(record.twin.id) == record.twin

    async def copy_name(self, signed: SignedName) -> None:
        """Store a twin's signed name if it is newer, and the one that the directory gives the twin.

        Raises:
            InvalidSignature: the signature is wrong.
        """
        kept = (await self.signed_names([signed.twin_id])).get(signed.twin_id)
        if kept == signed or await self._directory.holder(signed.name) != signed.twin_id:
            return
        signed.verify()
        twin = await self.get(signed.twin_id)
        now_s = int(self._clock())
        if twin is None or not signed.belongs_to(twin, now_s):
            return
        if (
            kept is None
            or kept.name != signed.name
            or kept.version < signed.version
            or not kept.belongs_to(twin, now_s)
        ):
            await self._set_name(signed.twin_id, signed)
