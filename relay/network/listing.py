"""Lists the sites and groups of a named network for its operator, one page at a time."""

import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any, NamedTuple

from relay.directory.contacts import Contact, read_contacts, read_reports, read_since, with_problems
from relay.directory.store import PAGE, DirectoryStore
from relay.directory.takeovers import read_clones
from relay.registry.reader import WATCH_POLL_S, RegistryReader
from relay.signin.invitations import Invitations
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store, is_available
from rmb_peer.protocol.directory.facts import (
    SITES,
    Fact,
    Membership,
    Removal,
    Site,
    fact_of,
    group_channel,
    removal_place,
    site_place,
)
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.problem_reports import Reported
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.runtime.display.printable import printable

HEADS = ("name", "twin", "groups", "state", "version", "contact with this relay", "problems")

TROUBLE = ("problems", "offline")
"""The conditions of a site that its operator should look at."""


class ListedSite(NamedTuple):
    """A site as its operator sees it.

    Attributes:
        name: the name that it holds; for a removed site, the one that it had.
        state: `member`, `suspended` or `removed`.
        account: its current account.
        relays: the relays in its record.
        elsewhere: those of `relays` that are not this one.
        clones: the addresses of its gateways, if several take turns.
        problems: what it reports; `None` if it sends no reports, or is not connected.
        since: when it first reported each code of `problems`, in Unix seconds. Earlier relays do not record it.
        left_with: the codes in its last report, if it is not connected.
    """

    twin: int
    name: str | None
    groups: list[str]
    state: str
    account: bytes
    relays: list[str]
    contact: Contact | None
    elsewhere: Sequence[str] = ()
    clones: Sequence[str] = ()
    problems: Sequence[Reported] | None = None
    since: Mapping[str, int] = {}
    left_with: Sequence[str] = ()

    @property
    def is_expected(self) -> bool:
        """Whether it is a member that stays connected to this relay while it runs."""
        return self.state == "member" and not (self.elsewhere and self.elsewhere == self.relays)

    @property
    def condition(self) -> str:
        """`problems`, `offline`, `unreported`, `elsewhere` or `healthy`; for a site that is no member, its state."""
        if self.state != "member":
            return self.state
        if self.problems or self.clones:
            return "problems"
        if self.contact and self.contact.is_connected:
            return "unreported" if self.problems is None else "healthy"
        return "offline" if self.is_expected else "elsewhere"

    def cells(self, now_s: float) -> tuple[str, ...]:
        """Return the columns `HEADS`, all of which are safe to print."""
        version, contact = (self.contact.version, self.contact.text(now_s)) if self.contact else (None, "never")
        if self.clones:
            contact += printable(f"; clones at {', '.join(self.clones)}")
        elif self.elsewhere and not self.contact:
            contact = printable(f"uses {', '.join(self.elsewhere[:2])}")
        groups = ",".join(self.groups) or "-"
        problems = "-" if self.problems is None else ", ".join(one.code for one in self.problems) or "none"
        return self.name or "-", str(self.twin), groups, self.state, version or "-", contact, problems

    def fields(self) -> dict[str, Any]:
        """Return the JSON object of `rmb-relay sites`."""
        at_s, version, is_connected = self.contact[:3] if self.contact else (None, None, False)
        fields: dict[str, Any] = {"name": self.name, "twin": self.twin, "groups": self.groups, "state": self.state}
        identity = {"account": encode_account(self.account), "fingerprint": fingerprint(self.account)}
        fields |= {"relays": self.relays, "clones": list(self.clones)}
        fields |= {"problems": None if self.problems is None else [one._asdict() for one in self.problems]}
        fields |= {"condition": self.condition, "problems_since": dict(self.since)}
        return fields | {"version": version, "connected": is_connected, "last_contact": at_s} | identity


async def facts_in(directory: DirectoryStore, channel: str, limit: int = PAGE) -> AsyncIterator[list[Fact | None]]:
    """Yield the facts of a channel in pages."""
    after = 0
    more = True
    while more:
        numbered, after, more = await directory.page(channel, after, limit)
        yield [fact_of(entry) for _, entry in numbered]


async def members_of(directory: DirectoryStore, group: str) -> AsyncIterator[list[int]]:
    """Yield the ids of a group's sites in pages, none of which is empty. Removed sites are left out."""
    async for facts in facts_in(directory, group_channel(group)):
        ids = [fact.twin_id for fact in facts if isinstance(fact, Membership) and fact.is_member]
        removed = {entry.place for entry in await directory.get(map(removal_place, ids))}
        if kept := [one for one in ids if removal_place(one) not in removed]:
            yield kept


async def has_members(directory: DirectoryStore, group: str) -> bool:
    """Return whether a group exists, which it does as long as a site is in it."""
    return await anext(members_of(directory, group), None) is not None


async def group_names(directory: DirectoryStore) -> list[str]:
    """Return the names of all groups, sorted."""
    names = sorted(channel[1:] for channel in await directory.digests() if channel.startswith("@"))
    return [name for name in names if await has_members(directory, name)]


class SiteListing:
    """Reads sites from a relay's Redis. Any method may raise `RegistryUnavailable`."""

    def __init__(self, store: Store, now_s: Callable[[], float] = time.time) -> None:
        """Read from `store`, which the caller owns."""
        self._store = store
        self._now_s = now_s
        self._directory = DirectoryStore(store)
        self._registry = RegistryReader(store, now_s, WATCH_POLL_S)

    async def current(self, prefix: str = "", limit: int = PAGE) -> AsyncIterator[list[ListedSite]]:
        """Yield the sites whose name starts with `prefix`, sorted by name; without a prefix, then the unnamed ones."""
        async for names in self._directory.names(prefix, limit):
            sites = {(site.name, site.twin): site for site in await self.described([twin for _, twin in names])}
            yield [site for pair in names if (site := sites.get(pair)) and site.state != "removed"]
        if not prefix:
            async for facts in facts_in(self._directory, SITES, limit):
                unnamed = await self._directory.without_name([fact for fact in facts if isinstance(fact, Site)])
                yield [site for site in await self.described(unnamed) if site.state != "removed"]

    async def problems_first(self, limit: int) -> AsyncIterator[list[ListedSite]]:
        """Yield the sites that have reported problems, and then all `current` ones, including those."""
        twins = await with_problems(self._store)
        for start in range(0, len(twins), limit):
            yield [site for site in await self.described(twins[start : start + limit]) if site.state != "removed"]
        async for page in self.current(limit=limit):
            yield page

    async def in_group(self, group: str) -> AsyncIterator[list[ListedSite]]:
        """Yield the sites of a group. Each page is sorted by name."""
        async for ids in members_of(self._directory, group):
            yield sorted(await self.described(ids), key=lambda site: (site.name is None, site.name, site.twin))

    async def removed(self) -> AsyncIterator[list[ListedSite]]:
        """Yield the removed sites, in the order in which this relay learned of their removal."""
        async for facts in facts_in(self._directory, COMMON):
            yield await self.described([fact.twin_id for fact in facts if isinstance(fact, Removal)])

    async def described(self, twins: Sequence[int]) -> list[ListedSite]:
        """Describe those of the sites that the directory has, in order."""
        part = await self._directory.about_site(*twins)
        records = {record.twin.id: record.twin for record in await self._registry.many(twins)}
        contacts = await read_contacts(self._store, twins, self._now_s())
        reports = await read_reports(self._store, [twin for twin, one in contacts.items() if one.is_connected])
        since = await read_since(self._store, [twin for twin, problems in reports.items() if problems])
        absent = [twin for twin, one in contacts.items() if not one.is_connected]
        left = await read_since(self._store, absent if is_available(self._store, keys.PROBLEMS_SINCE) else ())
        clones = await read_clones(self._store, self._now_s())
        about = await answer_of(Invitations(self._store, self._now_s).about())
        here = about and relay_of_url(about.url)
        listed = []
        for twin in twins:
            site = fact_of(entry) if (entry := part.get(site_place(twin))) else None
            record = records.get(twin)
            if twin in part.removed:
                name = site.name if isinstance(site, Site) else None
                state = "removed"
                account = part.removed[twin].keys[0]
            elif isinstance(site, Site):
                name = part.name_of(twin)
                state = "suspended" if twin in part.suspended else "member"
                account = record.account if record else site.account
            else:
                continue
            relays = sorted(record.relays) if record else []
            seen = contacts.get(twin), [relay for relay in relays if relay != here], clones.get(twin, ())
            reported = reports.get(twin), since.get(twin, {}), tuple(left.get(twin, ()))
            listed.append(ListedSite(twin, name, part.groups_of(twin), state, account, relays, *seen, *reported))
        return listed
