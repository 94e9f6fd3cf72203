"""The one way by which entries get into a site's copy of the directory: verified, merged, enforced and stored."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Any

from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Primary, Relay, Removal, Retirement, Suspension, fact_of
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.keys import OtherRecoveryKey
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE, Keys
from rmb_peer.protocol.directory.relay_entries import about_relays
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.exclusions import ACTIVE, DELETED, SUSPENDED, Exclusion, Exclusions
from rmb_peer.registry.http import Reply
from rmb_peer.registry.network.own_file import read_own_file, write_own_file
from rmb_peer.registry.network.relay_file import read_relay_file, read_saved_keys, write_relay_file
from rmb_peer.registry.network.stored import OWN, Position, StoredDirectory
from rmb_peer.registry.network.void_review import Review
from rmb_peer.registry.network_view import NetworkView
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.relay_trust import current_trust

STAMP_S = 300
"""Seconds after which the time of the last confirmation is stored again, although nothing has changed."""

ADDRESSES_MAX = 64
"""Number of relay addresses that are remembered. The first ones stay, so that forged entries cannot displace them."""

_LOG = get_logger("registry")

_SLICE = 50
"""Number of signatures that are verified before other tasks may run; a few milliseconds."""


class DirectoryCopy:
    """Fills a `NetworkView`.

    Attributes:
        stored: where the copy is stored; `None` if it is only in memory.
        exclusions: is given the removals and suspensions.
        positions: for each complete channel, how far the copy has followed a relay.
        addresses: the URLs that relays have had since the recovery key was pinned, or the signing key replaced.
        ask_keys: is awaited with the URL of a relay that has sent an entry of an unknown key.
        on_new_key: called when the reading of a new signing key's entries begins, and when it ends.
    """

    def __init__(
        self,
        view: NetworkView,
        account: bytes | None,
        *,
        ask_keys: Callable[[str], Awaitable[object]],
        on_new_key: Callable[[], None],
    ) -> None:
        """`account` is the program's key, by which it finds its own stored entries."""
        self._account = account
        self.view = view
        self.stored: StoredDirectory | None = None
        self.exclusions: Exclusions | None = None
        self.positions: dict[str, Position] = {}
        self.addresses: set[str] = set()
        self.ask_keys = ask_keys
        self.on_new_key = on_new_key
        self._is_prepared = False
        self._preparing = asyncio.Lock()
        self._stamped_s = 0
        self._in_file: list[Entry] | None = None
        self._in_own_file: list[Entry] = []
        self._trust = current_trust()
        self._new_pins: dict[str, frozenset[str]] = {}
        """Configured TLS pins that are newer than the stored copy, each with the stored ones that it replaces.

        Those may be stolen, and their thief can confirm the old copy. So only a change of the relay's pin ends this.
        """

    def store_in(self, stored: StoredDirectory) -> None:
        """Store the copy from now on, and load what an earlier run has stored before the next request."""
        self.stored = stored
        self._is_prepared = False

    def note_unfollowed(self, channel: str) -> None:
        """Tell the stored copy, if there is one, that a channel is no longer kept current."""
        if self.stored is not None:
            self.stored.note_unfollowed(channel)

    async def prepare(self) -> None:
        """Load the keys, the stored common channel and the site's own entries, once."""
        if self._is_prepared:
            return
        async with self._preparing:
            if not self._is_prepared:
                if self.view.relay_file is not None:
                    self.view.keys = read_saved_keys(self.view.relay_file, self.view.keys)
                if self.stored is not None:
                    await self._load(self.stored)
                if self.view.relay_file is not None:  # it keeps the keys if Redis has lost its data
                    saved = read_relay_file(self.view.relay_file, self.view.keys)
                    if self.stored is None:  # then nothing has to be replaced
                        self.view.keys = self.view.keys.after(saved)
                    await self.add([entry for entry in saved if entry.place == KEYS_PLACE])
                if self.view.own_file is not None:
                    self._in_own_file = read_own_file(self.view.own_file)
                    self.view.recall_own(self._in_own_file, self._account)
                    if self.stored is not None:
                        self.stored.note(self.view.own_entries(), OWN)
                self._is_prepared = True

    async def _load(self, stored: StoredDirectory) -> None:
        view = self.view
        view.keys = await stored.open(view.keys)
        self.addresses.update(await stored.addresses())
        self._trust.ended.update(await stored.ended())
        new_pins = await stored.unseen(self._trust.configured())
        self._trust.keep(new_pins)
        view.recall_own((await stored.read(f"{OWN}*"))[0], self._account)
        view.stored_groups = await stored.groups()
        view.merge((), await self.restore([COMMON]))
        self._new_pins = {pin: self._trust.overridden(pin) for pin in new_pins}
        if (position := self.positions.get(COMMON)) is not None:
            view.confirmed_at_s = max(view.confirmed_at_s or 0, position.at_s)
        elif view.keys.generation:
            view.pending = Directory(view.entries(view.directory))

    async def read_from_gateway(self) -> None:
        """Add what the site's gateway has in its file and its Redis, which may list other relays. It is tried once."""
        if self.view.relay_file is not None and self._in_file is None:
            self._in_file = read_relay_file(self.view.relay_file, self.view.keys)
            await self.add(self._in_file)
        store, self.view.gateway_store = self.view.gateway_store, None
        if store is not None:
            from rmb_peer.registry.known_twins import open_known_twins

            with suppress(ValueError, RegistryUnavailable, InvalidSignature):  # the caller reports its own failure
                async with open_known_twins(store) as known:
                    stored = StoredDirectory(known.directory_table(), self.view.key)
                    await stored.open(self.view.keys)
                    entries, _ = await stored.read(COMMON)
                await self.add(await self._verified(entries))

    async def restore(self, channels: Iterable[str]) -> list[str]:
        """Load the stored entries of the channels that are not loaded; return those that were complete."""
        complete = []
        signing = self.view.keys.signing
        for channel in channels:
            if channel not in self.view.loaded and self.view.pending is None:
                self.positions.pop(channel, None)
                entries, position = ([], None) if self.stored is None else await self.stored.read(channel)
                if signing != self.view.keys.signing:
                    return []
                self.view.merge(entries)
                if position is not None:
                    self.positions[channel] = position
                    complete.append(channel)
        return complete

    async def verified(self, values: Any, source: str) -> list[Entry]:
        """Return the entries in a relay's response. Pass them to `add` without waiting, because the keys may change.

        Raises:
            RegistryUnavailable: one is malformed, or not signed by the network.
        """
        try:
            if not isinstance(values, list):
                raise BadRequest("expected a list")
            entries = [Entry.from_json(value) for value in values]
            with suppress(InvalidSignature):
                return await self._verified(entries)
            await self.ask_keys(source)
            return await self._verified(entries)
        except BadRequest as error:
            raise RegistryUnavailable(f"{source} sent an unusable entry of the directory: {error}") from None
        except InvalidSignature:
            raise RegistryUnavailable(
                f"{source} sent an entry that this site's network has not signed"
                + (" with its present key" if self.view.keys.generation else "")
                + ": check `relay` and `registry`"
            ) from None

    async def _verified(self, entries: list[Entry]) -> list[Entry]:
        view = self.view
        keys = (before := view.keys).after(entries)
        held = view.signed if keys.signing == before.signing else Directory()
        has_rival = False
        for count, entry in enumerate((one for one in entries if one != held.get(one.place)), 1):
            try:
                keys.verify(entry)
            except OtherRecoveryKey:
                if not view.has_other_recovery_key:
                    event(_LOG, logging.ERROR, "a relay names another recovery key: tell the network's operator")
                view.has_other_recovery_key = has_rival = True
            if not count % _SLICE:
                await asyncio.sleep(0)
        if view.keys != before:
            return await self._verified(entries)
        if has_rival:
            return await self._verified([one for one in entries if one.place != KEYS_PLACE])
        return entries

    async def add_attached(self, reply: Reply, source: str) -> list[Entry]:
        """Verify, add and return the entries of a response. A rejection may have one as its reason."""
        entries = await self.verified(reply.body.get("entries", []) if isinstance(reply.body, dict) else [], source)
        await self.add(entries)
        return entries

    async def add(self, entries: Sequence[Entry]) -> None:
        """Merge those of the verified entries that are in a followed channel or about this site."""
        self._follow_keys(entries)
        channels = set(self.view.channels)
        added = self.view.merge(followed := [entry for entry in entries if entry.place.channel in channels])
        if self.view.pending is not None:
            added = list(filter(self.view.pending.merge, followed))
        if added:
            self._note_addresses()
        own = self.view.merge_own(entry for entry in entries if entry.place.key == str(self.view.twin_id))
        self._save_own()
        if self.stored is not None:
            self._settle_pins(self.stored)
            self.stored.note(added)
            self.stored.note(own, OWN)
        facts = [fact_of(entry) for entry in added if entry.place.channel == COMMON]
        twins = [fact.twin_id for fact in facts if isinstance(fact, Removal | Suspension)]
        if twins and self.exclusions is not None:
            await self.exclusions.apply(map(self._exclusion_of, twins))
        if self.stored is not None and (added or own):
            await self.stored.save()

    def _follow_keys(self, entries: Sequence[Entry]) -> None:
        """Pin a recovery key, or begin to read the entries of a new signing key.

        The former relays are dropped at once. Other entries apply until `finish`, so that no denial has a gap.
        """
        view = self.view
        entry = next((one for one in entries if one.place == KEYS_PLACE), None)
        if entry is None or entry == view.signed.get(KEYS_PLACE):
            return
        before, view.keys = view.keys, view.keys.after([entry])
        if self.stored is not None:
            self.stored.note_keys(view.keys, entry)
        if view.keys.signing == before.signing:
            return
        self._note_addresses()
        if view.loaded:
            event(_LOG, logging.WARNING, "the network has a new signing key", generation=view.keys.generation)
        view.pending = Directory()
        view.confirmed_at_s = None
        view.forget_own()
        self.positions.clear()
        held = view.entries(view.directory)
        kept = [one for one in held if not isinstance(fact_of(one), Keys | Primary | Relay | Retirement | None)]
        view.replace(kept, view.loaded - {COMMON})
        self.on_new_key()

    def distrust_groups(self) -> None:
        """Make the groups of a former signing key count as unknown, because the new ones cannot be read."""
        if self.view.pending is not None and self.view.loaded:
            self.view.replace(self.view.entries(self.view.directory), ())

    async def finish(self, channels: Collection[str], review: Review) -> None:
        """Put the pending entries, which are complete in `channels`, in the place of all others."""
        view = self.view
        keys = self.view.keys
        entries = view.entries(view.signed)
        view.pending = None
        view.replace(entries, channels, review.sites)
        for tell in tuple(view.void_listeners):
            tell(review.twins, review.names)
        former, self.addresses, self._stamped_s = self.addresses, set(), 0
        self._note_addresses()
        self.on_new_key()
        if self.exclusions is not None:
            void = [Exclusion(twin_id, b"", SUSPENDED) for twin_id in review.twins]
            await self.exclusions.replace([*void, *self.excluded()])  # this ends their direct links and tunnels
            await self.exclusions.replace(self.excluded())
        if self.stored is not None:
            await self.stored.drop_former(keys, former - self.addresses)

    def _note_addresses(self) -> None:
        if self.view.keys.recovery is not None:
            new = [one.url for one in self.view.directory.relays.values() if one.url not in self.addresses]
            self.addresses.update(new := new[: max(0, ADDRESSES_MAX - len(self.addresses))])
            if self.stored is not None:
                self.stored.note_addresses(new)

    async def confirm(self, channels: Collection[str], feed: str, following: int, *, is_stale: bool = False) -> None:
        """Note that the copy has all that a relay had in these channels at a position of its changes.

        A relay that `is_stale` may miss changes itself, so the copy keeps its age.
        """
        if self.view.pending is not None:
            return
        position = Position(feed, following, (is_stale and self.view.confirmed_at_s) or int(time.time()))
        positions = {channel: position for channel in self.view.channels if channel in channels}
        is_new = not self.view.loaded.issuperset(positions)
        self.positions |= positions
        self.view.confirmed_at_s = position.at_s
        self.view.merge((), positions)
        self._save_relays()
        if self.stored is not None:
            self._settle_pins(self.stored)
            if is_new or abs(position.at_s - self._stamped_s) >= STAMP_S:
                self._stamped_s = position.at_s
                self.stored.note_loaded(positions)
            await self.stored.save()

    async def end_pins(self, name: str) -> None:
        """Stop accepting the configured TLS pins of a relay that now has a CA's certificate, also in later runs."""
        self._trust.ended.update(self._trust.configured(name))
        if self.stored is not None:
            self._settle_pins(self.stored)
            await self.stored.save()

    def _save_own(self) -> None:
        view = self.view
        may_write = self._is_prepared and view.writes_relay_file
        if may_write and view.own_file and view.own_site and set(view.own_entries()) != set(self._in_own_file):
            self._in_own_file = view.own_entries()
            write_own_file(view.own_file, self._in_own_file)

    def _save_relays(self) -> None:
        view = self.view
        if view.relay_file and view.writes_relay_file and (entries := about_relays(view.directory)) != self._in_file:
            self._in_file = entries
            write_relay_file(view.relay_file, entries, view.keys)

    def excluded(self) -> list[Exclusion]:
        """Return the removed and suspended sites."""
        directory = self.view.directory
        return [self._exclusion_of(twin_id) for twin_id in directory.removed.keys() | directory.suspended]

    def _settle_pins(self, stored: StoredDirectory) -> None:
        """Hand a new configured pin over to the directory, unless that still has the pin that it replaces."""
        stored.note_ended(self._trust.ended)
        if self._new_pins:
            waiting = {pin: old for pin, old in self._new_pins.items() if old and old == self._trust.overridden(pin)}
            stored.note_seen(self._new_pins.keys() - waiting.keys())
            self._new_pins = waiting
            self._trust.keep(waiting)

    def _exclusion_of(self, twin_id: int) -> Exclusion:
        if (removal := self.view.directory.removed.get(twin_id)) is not None:
            return Exclusion(twin_id, removal.keys[0], DELETED)
        return Exclusion(twin_id, b"", SUSPENDED if twin_id in self.view.directory.suspended else ACTIVE)
