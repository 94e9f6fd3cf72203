"""Applies pending withdrawals to the entries that return to a primary, before those can give any right."""

import logging
from collections.abc import Sequence

from relay.directory.application import names_of
from relay.directory.invitation_terms import unseal
from relay.directory.live import LiveDirectory
from relay.directory.writer import NotPrimary
from relay.network.changes import SiteChanges
from relay.network.pending_withdrawals import Withdrawal, read_withdrawals
from relay.network.relay_changes import relay_id
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Fact, Membership, Relay, Retirement, Site, Slot, Suspension, fact_of
from rmb_peer.protocol.directory.partner_facts import Export, Partner, Share
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("relay.network")


class ReturnedGrants:
    """A withdrawal applies only to received entries that are older than it, so a mistyped name hits no later site."""

    def __init__(self, redis: Store, live: LiveDirectory) -> None:
        self._redis = redis
        self._live = live
        self._sites = SiteChanges(redis, live.writer)

    async def withdraw(self, entries: Sequence[Entry]) -> None:
        """Write the withdrawals that concern verified entries, or raise `RegistryUnavailable`."""
        if not (entries and self._live.is_primary and (pending := await read_withdrawals(self._redis))):
            return
        returned = [(entry.version.sequence, fact_of(entry)) for entry in await self._live.store.not_held(entries)]
        await self._live.sync()
        for withdrawal, sequence in pending.items():
            older = [fact for signed, fact in returned if fact and signed < sequence]
            if facts := [fact for grant in older for fact in await self._against(withdrawal, grant, older)]:
                await self._write(withdrawal, facts, sequence)

    async def _write(self, withdrawal: Withdrawal, facts: list[Fact], sequence: int) -> None:
        async def plan() -> Sequence[Fact]:
            by_place = {fact.place: fact for fact in facts}
            decided = {one.place for one in await self._live.store.get(by_place) if one.version.sequence >= sequence}
            return [fact for place, fact in by_place.items() if place not in decided]

        try:
            if await self._live.writer.change(plan):
                event(_LOG, logging.WARNING, "applied a recorded command to returned entries", **withdrawal._asdict())
        except NotPrimary:
            event(_LOG, logging.ERROR, "repeat a recorded command at the new primary", **withdrawal._asdict())

    async def _against(self, withdrawal: Withdrawal, grant: Fact, returned: list[Fact]) -> list[Fact]:
        """Return the facts with which a withdrawal ends `grant`, one of the `returned` facts."""
        action, subject, scope = withdrawal
        match grant:
            case Site() | Export(is_shared=True) if subject in (grant.twin_id, grant.name, grant.account.hex()):
                return await self._against_site(withdrawal, grant, returned)
            case Partner() if action == "end" and subject == grant.name:
                return [grant._replace(is_active=False, may_resume=False, resume_until_s=0)]
            case Share(key, what) if action == "unshare" and key in self._partners_named(scope, returned):
                is_meant = subject in (what, f"@{what}") or what == await self._live.store.holder(str(subject))
                return [grant._replace(is_shared=False)] if is_meant else []
            case Relay(key) if action == "retire" and key != self._live.relay_key:
                return [Retirement(key)] if subject in (key.hex(), relay_id(grant), *names_of(grant)) else []
            case Slot(slot, sealed) if action == "revoke" and (seed := self._live.network.seed):
                terms = unseal(sealed, seed)
                if terms and subject in (terms.name, terms.names) and scope in ("", terms.kind):
                    return [Slot(slot, "")]
        return []

    async def _against_site(self, withdrawal: Withdrawal, site: Site | Export, returned: list[Fact]) -> list[Fact]:
        match withdrawal.action:
            case "remove" if isinstance(site, Site):
                is_removed = site.twin_id in self._live.directory.removed
                return [] if is_removed else [await self._sites.removal_of(site)]
            case "remove" | "suspend":
                return [Suspension(site.twin_id)]
            case "leave":
                return [Membership(site.twin_id, withdrawal.scope, is_member=False)]
            case "unshare":
                keys = self._partners_named(withdrawal.scope, returned)
                return [Share(key, site.twin_id, is_shared=False) for key in keys]
        return []

    def _partners_named(self, name: str, returned: list[Fact]) -> set[bytes]:
        facts = (*self._live.directory.partners.known.values(), *returned)
        return {fact.key for fact in facts if isinstance(fact, Partner) and fact.name == name}
