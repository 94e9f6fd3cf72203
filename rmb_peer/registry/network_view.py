"""What a site knows of its named network. A registry client keeps it current; rules and relay links follow it.

view = registry.network()          # None unless the registry is `network:KEY`
view.listeners.append(on_change)   # def on_change(facts: Sequence[Fact]) -> None
view.follow_groups({"shops"})
if twin_id in view.directory.members("shops"): ...
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

from rmb_peer.protocol.directory.entry import Entry, Place
from rmb_peer.protocol.directory.facts import Fact, Naming, Site, fact_of, group_channel, wins
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.registry.guests import KnownGuests

OVERDUE_S = 600.0
"""Seconds without a confirmation after which a copy that long polls keep current is a problem."""


class DirectorySource(Protocol):
    """The side of a registry client that a program's relay links use."""

    is_metered: bool

    def poll_often(self, is_wanted: bool) -> None:
        """On a metered link, turn the long polls on or off."""
        ...

    async def catch_up(self) -> None:
        """Bring the copy up to date now, or raise `RegistryUnavailable`."""
        ...

    def doubt(self, url: str) -> None:
        """Take note that the link to a relay has ended, so a long poll there may never return."""
        ...


def name_mismatch(twin_id: int, listed: str | None, wanted: str) -> str:
    """Return the text for a site that wants another name than the one that the directory lists."""
    return (
        f"the network {f'calls this site {listed}' if listed else 'has no name for this site'}, not {wanted}: omit the "
        f"name here, or ask the network's operator to run `rmb-relay rename {listed or twin_id} {wanted}`"
    )


class NetworkView:
    """A site's copy of the directory: the common channel, and the groups that its settings use.

    Attributes:
        key: the network's public key.
        keys: the keys that verify entries. They may be set before the first request.
        pending: the entries of a new signing key, until they are complete and take the place of `directory`.
        void_listeners: called after that, with the twins that only a former key had admitted, and names in doubt.
        has_other_recovery_key: whether a relay has named another recovery key than the pinned one.
        guests: the sites of partner networks.
        groups: the groups to follow.
        stored_groups: the groups that earlier runs have followed, until `resume_groups` takes them.
        on_unfollowed: called with each channel that is no longer kept current.
        groups_changed: set when `groups` changes; the registry client clears it.
        loaded: the channels that have been read completely, now or in an earlier run.
        listeners: called after each change with the new facts; with none if only `loaded` has changed.
        gap_listeners: called when changes of twin records may have been missed, as after a change of relay.
        configured_only: set before the first request, if only the configured relays may be asked.
        twin_id: this site's id, once it is known.
        confirmed_at_s: the Unix time at which a relay last confirmed the copy; `None` if none ever has.
        returns: how often the program has connected to a relay while it had no other.
        name_listeners: called with each name whose holder the directory announces.
        overdue_s: the age at which the copy is a problem.
        source: the registry client that fills this copy.
        groups_of: asks a relay for the groups of any site.
        problems: a text and advice for each reason why a metered site has to keep polling.
        gateway_store: for a program beside a gateway, the Redis URL or folder with that one's copy. It is read if none
            of the relays that this program knows responds.
        relay_file: the site's saved list of relays, which is read in the same case.
        writes_relay_file: whether this program keeps that file, and the entries in `own_file`, up to date.
        own_file: the site's own entries and record, which are returned to a relay that lacks them.
    """

    def __init__(
        self, key: bytes, *, groups_of: Callable[[int], Awaitable[Sequence[str]]], on_unfollowed: Callable[[str], None]
    ) -> None:
        self.gateway_store: str | Path | None = None
        self.relay_file: Path | None = None
        self.writes_relay_file = False
        self.own_file: Path | None = None
        self.key = key
        self.keys = NetworkKeys(key)
        self.pending: Directory | None = None
        self.void_listeners: list[Callable[[Collection[int], Collection[str]], None]] = []
        self.has_other_recovery_key = False
        self.directory = Directory()
        self.guests = KnownGuests(self.directory, lambda: self.twin_id, self._catch_up)
        self.groups: frozenset[str] = frozenset()
        self.stored_groups: list[str] = []
        self.on_unfollowed = on_unfollowed
        self.groups_changed = asyncio.Event()
        self.loaded: set[str] = set()
        self.listeners: list[Callable[[Sequence[Fact]], None]] = []
        self.gap_listeners: list[Callable[[], None]] = []
        self.configured_only = False
        self.twin_id: int | None = None
        self.confirmed_at_s: int | None = None
        self.returns = 0
        self.name_listeners: list[Callable[[str], None]] = []
        self.overdue_s = OVERDUE_S
        self.source: DirectorySource | None = None
        self.groups_of = groups_of
        self.problems: list[tuple[str, str]] = []
        self._own = Directory()
        self._own_entries: dict[Place, Entry] = {}

    @property
    def signed(self) -> Directory:
        """The entries that the present signing key has signed. Only these are compared and passed on."""
        return self.pending or self.directory

    @property
    def own_site(self) -> Site | None:
        """This site's entry, once it is known."""
        return self._own.site(self.twin_id or 0)

    @property
    def own_groups(self) -> list[str]:
        """The groups that this site is in, whether it follows them or not."""
        return self._own.groups_of(self.twin_id or 0)

    def summary(self, now_s: float) -> dict[str, Any]:
        """Return the network's name and key, the site's name and groups, and the copy's age, for status output."""
        primary = self.directory.primary
        site = self.own_site
        age_s = None if self.confirmed_at_s is None else max(0, int(now_s - self.confirmed_at_s))
        return {
            "name": primary and primary.network,
            "key": self.key.hex(),
            "site": site and site.name,
            "groups": self.own_groups,
            "confirmed_s_ago": age_s,
            "overdue": age_s is None or age_s > self.overdue_s,
            "recovery_key": self.keys.recovery and self.keys.recovery.hex(),
            "generation": self.keys.generation,
            "other_recovery_key": self.has_other_recovery_key,
            "replacing_key": self.pending is not None,
        } | ({"partners": self.guests.summary()} if self.guests.has_partners else {})

    def own_entries(self) -> list[Entry]:
        """Return this site's `Site` and `Membership` entries."""
        return [entry for entry in self._own_entries.values() if entry.place.key == str(self.twin_id)]

    def recall_own(self, saved: Sequence[Entry], account: bytes | None) -> None:
        """Add those of the site's saved entries that the present key has signed, and take its twin id from them."""
        for entry in saved:
            with suppress(InvalidSignature):
                self.keys.verify(entry)
                self.merge_own([entry])
                if isinstance(site := fact_of(entry), Site) and site.account == account:
                    self.twin_id = self.twin_id or site.twin_id

    def merge_own(self, entries: Iterable[Entry]) -> list[Entry]:
        """Add verified entries about this site, and return the new ones."""
        added = [entry for entry in entries if self._own.merge(entry)]
        self._own_entries |= {entry.place: entry for entry in added}
        return added

    @property
    def channels(self) -> list[str]:
        """The channels to follow."""
        return [COMMON, *sorted(map(group_channel, self.groups))]

    def follow_groups(self, groups: Iterable[str]) -> None:
        """Follow exactly these groups from now on."""
        if (wanted := frozenset(groups)) != self.groups:
            for channel in map(group_channel, self.groups - wanted):
                self.loaded.discard(channel)
                self.directory.forget(channel)
                self.on_unfollowed(channel)
            self.groups = wanted
            self.groups_changed.set()

    def resume_groups(self) -> list[str]:
        """Follow the `stored_groups` too, and return them. Their members are used while no relay responds."""
        resumed = self.stored_groups
        self.stored_groups = []
        self.follow_groups(self.groups.union(resumed))
        return resumed

    def knows_group(self, group: str) -> bool:
        """Return whether the members of a group are known. Until then, a rule must assume the worst."""
        return group_channel(group) in self.loaded

    def merge(self, entries: Iterable[Entry], complete: Iterable[str] = ()) -> list[Entry]:
        """Add verified entries, mark the channels `complete` as loaded, tell the listeners; return the new entries."""
        added: list[Entry] = []
        facts: list[Fact | None] = []
        withdrawals: list[Fact | None] = []
        for entry in entries:
            if wins(entry, self.directory.get(entry.place)):
                fact = fact_of(entry)
                withdrawals.append(self.directory.partners.withdrawal_by(fact))
                self.directory.merge(entry)
                added.append(entry)
                facts.append(fact)
        newly_loaded = set(complete).intersection(self.channels) - self.loaded
        self.loaded |= newly_loaded
        if added or newly_loaded:
            self._tell([fact for fact in withdrawals + facts if fact is not None])
        return added

    def entries(self, directory: Directory) -> list[Entry]:
        """Return a directory's entries in the followed channels."""
        return [entry for channel in self.channels for entry in directory.entries(channel)]

    def forget_own(self) -> None:
        """Drop the entries about this site."""
        self._own = Directory()
        self._own_entries = {}

    def replace(self, entries: Sequence[Entry], loaded: Iterable[str], own_sites: Collection[int] = ()) -> None:
        """Exchange all entries in one step, and tell the listeners of the facts that have come or gone.

        A guest without an entry stays known as not shared, unless it has turned out to be one of the `own_sites`.
        """
        changed = set(self.entries(self.directory)).symmetric_difference(entries)
        guests = [guest for guest in self.guests.known.values() if guest.twin_id not in own_sites]
        self.directory.clear()
        for entry in entries:
            self.directory.merge(entry)
        for guest in guests:
            self.directory.partners.displace(guest)
        self.loaded = set(loaded).intersection(self.channels)
        self._tell(list(filter(None, map(fact_of, changed))))

    def _tell(self, facts: Sequence[Fact]) -> None:
        for listener in tuple(self.listeners):
            listener(facts)
        self.guests.note(facts)
        for name in (fact.name for fact in facts if isinstance(fact, Naming)):
            for tell in self.name_listeners:
                tell(name)

    async def _catch_up(self) -> None:
        if self.source is not None:
            await self.source.catch_up()
