"""The changes that an operator makes to a named network: names, groups, suspensions and removals.

Each change is all or nothing. It is planned from the directory, and planned again if that changes meanwhile.
It is written even if this copy agrees with it: after a restore, a site may hold a later entry that does not.
"""

import secrets
from collections.abc import Awaitable, Callable, Container, Sequence
from typing import NamedTuple

from relay.directory.store import DirectoryStore
from relay.directory.writer import DirectoryWriter
from relay.network.listing import has_members
from relay.network.pending_withdrawals import (
    OTHERS_UNCHANGED,
    RECORDED,
    Action,
    Withdrawal,
    cancel_withdrawal,
    record_withdrawal,
)
from relay.network.since_restore import were_lost
from relay.registry.store import RegistryStore
from relay.store.client import Store
from rmb_peer.protocol.directory.facts import (
    NEW_ID_MAX,
    NEW_ID_MIN,
    Fact,
    Membership,
    Naming,
    Removal,
    Site,
    Suspension,
    fact_of,
    removal_place,
    site_place,
)
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.partner_facts import guest_place
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.site_names import twin_label, twin_labels
from rmb_peer.registry.errors import RegistryRefused

SiteWord = int | str | bytes
"""How an operator refers to a site: by its id, its name or one of its keys."""

SitePlan = Callable[[Directory, int], Awaitable[tuple[list[Fact], bool]]]
"""A function that returns a site's new facts and whether they change it, given its part of the directory and its id."""

_FINAL: tuple[Action, ...] = ("remove", "unshare")
"""The withdrawals that fail a site's durable messages, which no later command undoes."""


class Outcome(NamedTuple):
    """The result of a change for one site.

    Attributes:
        name: its name before the change.
        is_changed: false if the site was in the wanted state already.
        former_holders: the other sites that once had the name by which it was given.
    """

    twin: int
    name: str | None
    is_changed: bool
    former_holders: Sequence[int] = ()

    @property
    def label(self) -> str:
        """The site's name and id."""
        return twin_label(self.twin, {self.twin: self.name} if self.name else {})


def unchanged(reason: str, advice: str) -> RegistryRefused:
    """Return the error for a change that was rejected."""
    return RegistryRefused(f"{reason}; nothing was changed. {advice}")


async def check_name_is_no_group(directory: DirectoryStore, name: str) -> None:
    """Reject a group's name for a site: a rule that lacks the `@` of the group would then admit that site."""
    if await has_members(directory, name):
        raise unchanged(f"{name} is the name of a group, and a rule could confuse the two", "Choose another name")


async def check_group_is_no_site(directory: DirectoryStore, group: str) -> None:
    """Reject a site's name for a new group; see `check_name_is_no_group`."""
    if await directory.holder(group) is not None and not await has_members(directory, group):
        advice = "A group needs a name that no site has"
        raise unchanged(f"{group} is the name of a site, and a rule could confuse it with a group", advice)


async def succession(directory: DirectoryStore, registry: RegistryStore, name: str | None, twin: int) -> list[Fact]:
    """Return the fact that announces a site's first name, if another site had that name before."""
    if name is None:
        return []
    fact = Naming(name, twin)
    earlier = await directory.get([fact.place]) or await directory.labelled(f"name:{name}")
    return [fact] if earlier or await registry.former_holders(name) else []


async def new_id(directory: DirectoryStore, planned: Container[int] = ()) -> int:
    """Return a random twin id that the directory has never had, and that is not among `planned`."""
    while True:
        twin = NEW_ID_MIN + secrets.randbelow(NEW_ID_MAX - NEW_ID_MIN + 1)
        places = [site_place(twin), removal_place(twin), guest_place(twin), Suspension(twin).place]
        if twin not in planned and not await directory.get(places):
            return twin


class SiteChanges:
    """Changes the sites of a network at its primary. Methods raise `RegistryRefused` or `RegistryUnavailable`."""

    def __init__(self, redis: Store, writer: DirectoryWriter) -> None:
        """Write with `writer`, whose directory is in `redis`."""
        self._redis = redis
        self._writer = writer
        self._directory = writer.store
        self._registry = RegistryStore(redis)

    async def add(self, accounts: Sequence[bytes]) -> dict[bytes, int]:
        """Make accounts sites without a name, unless they are sites already, and return their ids."""
        ids: dict[bytes, int] = {}

        async def plan() -> list[Fact]:
            ids.clear()
            planned: list[Fact] = []
            for account in dict.fromkeys(accounts):
                part = await self._directory.about_site(*(owners := await self.owners_of(account)))
                if known := [twin for twin in owners if part.site(twin) or twin in part.removed]:
                    ids[account] = _member(part, known[0]).twin_id
                else:
                    ids[account] = await new_id(self._directory, ids.values())
                    planned.append(Site(ids[account], account))
            return planned

        await self._writer.change(plan)
        return ids

    async def rename(self, word: SiteWord, name: str) -> Outcome:
        """Give a site a name that no other site and no group has."""

        async def facts(part: Directory, twin: int) -> tuple[list[Fact], bool]:
            site = _member(part, twin)
            if (holder := await self._directory.holder(name)) == twin:
                return [], False
            if holder is not None:
                raise unchanged(f"twin {holder} has the name {name}", "Rename or remove that site first")
            await check_name_is_no_group(self._directory, name)
            if former := part.name_of(twin):
                return [site._replace(name=name), Naming(former), Naming(name, twin)], True
            return [site._replace(name=name), *await succession(self._directory, self._registry, name, twin)], True

        return (await self._change([word], facts))[0]

    async def regroup(self, group: str, words: Sequence[SiteWord], *, is_member: bool) -> list[Outcome]:
        """Put sites into a group, or take them out."""

        async def facts(part: Directory, twin: int) -> tuple[list[Fact], bool]:
            _member(part, twin)
            if is_member:
                await check_group_is_no_site(self._directory, group)
            return [Membership(twin, group, is_member)], (twin in part.members(group)) != is_member

        if not is_member:
            await self.withdraw_unknown(words, lambda twin: Membership(twin, group, is_member=False), "leave", group)
        return await self._change(words, facts)

    async def suspend(self, words: Sequence[SiteWord], *, is_suspended: bool) -> list[Outcome]:
        """Suspend or resume sites."""

        async def facts(part: Directory, twin: int) -> tuple[list[Fact], bool]:
            if twin in part.removed or twin not in part.suspended:
                _member(part, twin)
            return [Suspension(twin, is_suspended)], (twin in part.suspended) != is_suspended

        if is_suspended:
            await self.withdraw_unknown(words, Suspension, "suspend")
        outcomes = await self._change(words, facts, is_strict=True)
        if not is_suspended:
            for outcome in outcomes:
                await cancel_withdrawal(self._redis, self._writer, Withdrawal("remove", outcome.twin))
                await cancel_withdrawal(self._redis, self._writer, Withdrawal("suspend", outcome.twin))
        return outcomes

    async def remove(self, words: Sequence[SiteWord]) -> list[Outcome]:
        """Remove sites for good, and bar their keys. A site whose keys are unknown is suspended until it returns."""

        async def facts(part: Directory, twin: int) -> tuple[list[Fact], bool]:
            return [part.removed.get(twin) or await self.removal_of(_member(part, twin))], twin not in part.removed

        await self.withdraw_unknown(words, Suspension, "remove")
        return await self._change(words, facts, is_strict=True)

    async def removal_of(self, site: Site) -> Removal:
        """Return the fact that removes a site."""
        return Removal(site.twin_id, await self._keys_of(site), site.invitation)

    async def withdraw_unknown(
        self, words: Sequence[SiteWord], fact_for: Callable[[int], Fact], action: Action, scope: str = ""
    ) -> None:
        """Record a withdrawal for the sites that the directory lacks, and then raise, because each may be a typo."""
        await self._writer.check_primary()
        for name in (word for word in words if isinstance(word, str)):
            if action in _FINAL or await self._directory.holder(name) is None:
                await self._check_not_moved(name)
        unknown = []
        for word in words:
            if label := await self._unknown(word):
                unknown.append(label)
            elif not isinstance(word, str) or not await self._is_vacant(word):
                continue
            elif action not in _FINAL:
                unknown.append(f"present site named {word}")
            subject = word.hex() if isinstance(word, bytes) else word
            twins = await self._ids_without_site(word)
            await record_withdrawal(self._redis, self._writer, Withdrawal(action, subject, scope))
            await self._writer.add(*map(fact_for, twins))
        if unknown:
            rest = OTHERS_UNCHANGED * (len(unknown) < len(words))
            reason = f"the network has no {' and no '.join(unknown)}: `rmb-relay sites` lists the sites"
            raise RegistryRefused(f"{reason}. {RECORDED}{rest}")

    async def _check_not_moved(self, name: str) -> None:
        """Reject a name whose change of holder a restore had lost: a repeated command may mean the former holder."""
        naming = Naming(name).place
        holder = await self._directory.holder(name) or Directory(await self._directory.get([naming])).namings.get(name)
        if holder is None or await self._directory.get([removal_place(holder)]):
            return
        _, removed = await self.former_holders(name, holder)
        if await were_lost(self._redis, self._directory, [naming, *map(removal_place, removed)]):
            reason = f"twin {holder} got the name {name} after the backup that this relay was restored from"
            raise unchanged(reason, "Give the twin id: `rmb-relay sites --removed` lists the removed sites")

    async def _unknown(self, word: SiteWord) -> str | None:
        """Describe a word that stands for no present or former site."""
        if isinstance(word, int):
            return None if await self._directory.get([site_place(word), removal_place(word)]) else f"twin {word}"
        if isinstance(word, bytes):
            return None if await self.owners_of(word) else "site with this account (to bar it, run `twins add` first)"
        return None if any(await self.former_holders(word, None)) else f"site named {word}"

    async def _is_vacant(self, name: str) -> bool:
        """Return whether only removed sites had a name. A restore may have lost their successor."""
        remaining, _ = await self.former_holders(name, None)
        return not remaining

    async def _ids_without_site(self, word: SiteWord) -> set[int]:
        """Return the ids that a word stands for in the entries that any gateway returns."""
        await self._directory.catch_up(common := Directory(), COMMON)
        if isinstance(word, int):
            if word in common.partners.guests:
                raise unchanged(f"the network has no twin {word}", "It is a partner's site: see `rmb-relay partner`")
            return {word}
        exports = (export for of_partner in common.partners.exports.values() for export in of_partner.values())
        twins = {export.twin_id for export in exports if export.is_shared and word in (export.name, export.account)}
        if isinstance(word, str) and (holder := common.namings.get(word)):
            twins.add(holder)
        return twins - common.removed.keys()

    async def _change(self, words: Sequence[SiteWord], facts: SitePlan, *, is_strict: bool = False) -> list[Outcome]:
        """Add the facts for each site. With `is_strict`, reject a name that has moved from one site to another."""
        outcomes: dict[int, Outcome] = {}

        async def plan() -> list[Fact]:
            outcomes.clear()
            planned: list[Fact] = []
            for word in words:
                twin, former = await self.find(word, is_strict)
                if twin not in outcomes:
                    part = await self._directory.about_site(twin)
                    own, is_changed = await facts(part, twin)
                    planned += own
                    outcomes[twin] = Outcome(twin, part.name_of(twin), is_changed, former)
            return planned

        await self._writer.change(plan)
        return list(outcomes.values())

    async def find(self, word: SiteWord, is_strict: bool = False) -> tuple[int, list[int]]:
        """Return the site that a word stands for, and the other sites that had this name before."""
        if isinstance(word, int):
            return word, []
        if isinstance(word, bytes):
            if not (owners := await self.owners_of(word)):
                raise unchanged("no site has this account", "To bar it, run `rmb-relay twins add` with it first")
            return owners[0], []
        twin = await self._directory.holder(word)
        former, removed = await self.former_holders(word, twin)
        if former and (is_strict or twin is None):
            holder = "no site" if twin is None else f"twin {twin}"
            reason = f"{holder} has the name {word}, and {twin_labels(former, {})} had it before"
            raise unchanged(reason, "Give the twin id")
        if twin is None and not removed:
            raise unchanged(f"the network has no site named {word}", "`rmb-relay sites` lists the sites")
        return twin or removed[0], former

    async def former_holders(self, name: str, holder: int | None) -> tuple[list[int], list[int]]:
        """Return the sites besides `holder` that once had a name: those that remain, and those that were removed."""
        named = map(fact_of, await self._directory.labelled(f"name:{name}"))
        ids = {fact.twin_id for fact in named if isinstance(fact, Site)} | set(
            await self._registry.former_holders(name)
        )
        part = await self._directory.about_site(*(others := sorted(one for one in ids if one != holder)))
        return [one for one in others if part.site(one)], [one for one in others if one in part.removed]

    async def owners_of(self, key: bytes) -> list[int]:
        """Return the sites, including removed ones, that have or had a key. One whose account it is comes first."""
        facts = map(fact_of, await self._directory.labelled(f"account:{key.hex()}", f"barred:{key.hex()}"))
        record = await self._registry.by_other_key(key)
        listed = [fact.twin_id for fact in facts if isinstance(fact, Site | Removal)]
        found = (await self._registry.id_of(key), *listed, record.twin.id if record else None)
        return list(dict.fromkeys(one for one in found if one is not None))

    async def _keys_of(self, site: Site) -> tuple[bytes, ...]:
        """Return a site's current account, and those of its other keys that no other site uses."""
        if (twin := await self._registry.get(site.twin_id)) is None:
            return (site.account,)
        others = (site.account, *(root.account for root in twin.roots), *(key.key for key in twin.keys))
        own = [key for key in others if set(await self.owners_of(key)) <= {site.twin_id}]
        return tuple(dict.fromkeys((twin.account, *own)))


def _member(part: Directory, twin: int) -> Site:
    if twin in part.removed:
        advice = "Create an invitation with `rmb-relay invite --for NAME --once`, and let the site join with a new key"
        raise unchanged(f"twin {twin} was removed, which is final", advice)
    if (site := part.site(twin)) is None:
        raise unchanged(f"the network has no twin {twin}", "`rmb-relay sites` lists the sites")
    return site
