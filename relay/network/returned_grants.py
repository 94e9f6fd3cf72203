"""Applies pending withdrawals to the entries that return to a primary, before those can give any right."""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from relay.directory.alarm import raise_alarm, read_alarm
from relay.directory.application import names_of
from relay.directory.arrivals import own_entries
from relay.directory.invitation_terms import unseal
from relay.directory.live import LOOK_S, LiveDirectory
from relay.directory.store import EVERY_CHANNEL
from relay.directory.writer import NotPrimary
from relay.network.changes import SiteChanges
from relay.network.pending_withdrawals import Recorded, Withdrawal, read_withdrawals
from relay.network.relay_changes import relay_id
from relay.network.since_restore import outranked, restored_version
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Fact, Membership, Relay, Retirement, Site, Slot, Suspension, fact_of
from rmb_peer.protocol.directory.partner_facts import Export, Partner, Share
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("relay.network")


def _before(entries: Sequence[Entry], sequence: int) -> list[Entry]:
    return [entry for entry in entries if entry.version.sequence < sequence]


class ReturnedGrants:
    """A withdrawal applies only to received entries that are older than it, so a mistyped name hits no later site."""

    def __init__(self, redis: Store, live: LiveDirectory) -> None:
        self._redis = redis
        self._live = live
        self._sites = SiteChanges(redis, live.writer)

    async def withdraw(self, entries: Sequence[Entry]) -> None:
        """Write the withdrawals that concern verified entries, or raise `RegistryUnavailable`."""
        if not (entries and self._live.is_primary):
            return
        pending = await self._pending()
        restored = None if self._live.directory.is_shared else await restored_version(self._redis)
        if not ((pending or restored) and (returned := await self._live.store.not_held(entries))):
            return
        await self._live.sync()
        lost = [entry for entry in returned if restored and entry.version.epoch <= restored.epoch]
        above = max((entry.version.sequence for entry in lost), default=0)
        lost_ms = (await read_alarm(self._redis)).lost_ms
        for withdrawal, recorded in pending.items():
            facts = await self._against_all(withdrawal, _before(returned, recorded.sequence), recorded)
            if is_since_restore := bool(lost) and recorded.lost_ms == lost_ms:
                # A disk's snapshot is restored unnoticed, so these may be later after all. A removal would be final.
                reversible = withdrawal._replace(action="suspend") if withdrawal.action == "remove" else withdrawal
                ahead = [entry for entry in lost if entry.version.sequence >= recorded.sequence]
                facts += await self._against_all(reversible, ahead, recorded)
            await self._write(withdrawal, facts, recorded.sequence, above if is_since_restore else 0)
        if restored and lost:
            with suppress(NotPrimary):  # the new primary's entries win anyway
                plan = partial(outranked, self._redis, self._live, restored, lost)
                if written := await self._live.writer.change(plan, above=above):
                    text = "kept withdrawals against returned entries with a later time: check this relay's clock"
                    event(_LOG, logging.WARNING, text, places=[str(entry.place) for entry in written[:10]])
            ahead = [entry for entry in lost if entry.version.sequence > lost_ms]
            if len(await self._live.store.not_held(ahead)) < len(ahead):  # `report_foreign` will not see them
                await raise_alarm(self._redis)

    async def withdraw_restored(self) -> None:
        """After `restore --replace`, apply the withdrawals to the backup's entries, or raise `RegistryUnavailable`."""
        if await answer_of(self._redis.exists(keys.NETWORK_WITHDRAWALS_DUE)):
            await self._withdraw_held()
            await answer_of(self._redis.unlink(keys.NETWORK_WITHDRAWALS_DUE))

    async def withdraw_resubmitted(self) -> None:
        """Once a px member has a majority, apply the withdrawals to what it has added to the log from its backup."""
        while self._live.directory.is_shared:
            with suppress(RegistryUnavailable):  # the relay's status reports it
                await self._withdraw_held()
                return
            await asyncio.sleep(LOOK_S)

    async def _pending(self) -> dict[Withdrawal, Recorded]:
        await self._live.store.position()  # makes a px member catch up
        return await read_withdrawals(self._redis, self._live.writer)

    async def _withdraw_held(self) -> None:
        pending = await self._pending()
        after = 0
        has_more = bool(pending)
        while has_more:
            numbered, after, has_more = await self._live.store.page(EVERY_CHANNEL, after)
            entries = [entry for _, entry in numbered]
            for withdrawal, recorded in pending.items():
                facts = await self._against_all(withdrawal, _before(entries, recorded.sequence), recorded)
                await self._write(withdrawal, facts, recorded.sequence)
        await self._live.sync()

    async def _write(self, withdrawal: Withdrawal, facts: list[Fact], sequence: int, above: int = 0) -> None:
        """Write facts unless their place has a later entry. With `above`, no returned entry counts as later."""

        async def plan() -> Sequence[Fact]:
            by_place = {fact.place: fact for fact in facts}
            later = [held for held in await self._live.store.get(by_place) if held.version.sequence >= sequence]
            decided = {held.place for held in (await own_entries(self._redis, later) if above else later)}
            return [fact for place, fact in by_place.items() if place not in decided]

        try:
            if facts and await self._live.writer.change(plan, above=above):
                event(_LOG, logging.WARNING, "applied a recorded command to returned entries", **withdrawal._asdict())
        except NotPrimary:
            event(_LOG, logging.ERROR, "repeat a recorded command at the new primary", **withdrawal._asdict())

    async def _against_all(self, withdrawal: Withdrawal, entries: list[Entry], recorded: Recorded) -> list[Fact]:
        grants = [fact for fact in map(fact_of, entries) if fact]
        return [fact for grant in grants for fact in await self._against(withdrawal, grant, grants, recorded)]

    async def _against(
        self, withdrawal: Withdrawal, grant: Fact, returned: list[Fact], recorded: Recorded
    ) -> list[Fact]:
        """Return the facts with which a withdrawal ends `grant`, one of the `returned` facts."""
        action, subject, scope = withdrawal
        match grant:
            case Site() | Export(is_shared=True) if subject in (grant.twin_id, grant.name, grant.account.hex()):
                return await self._against_site(withdrawal, grant, returned)
            case Partner() if action == "end" and subject in (grant.name, grant.key.hex()):
                return [grant._replace(is_active=False, may_resume=False, resume_until_s=0)]
            case Share(key, what) if action == "unshare" and key in self._partners_named(scope, returned):
                is_meant = subject in (what, f"@{what}") or what in await self._holders_before(subject, recorded)
                return [grant._replace(is_shared=False)] if is_meant else []
            case Relay(key) if action == "retire" and key != self._live.relay_key:
                return [Retirement(key)] if subject in (key.hex(), relay_id(grant), *names_of(grant)) else []
            case Slot(slot, sealed) if action == "revoke" and (seed := self._live.network.seed):
                terms = unseal(sealed, seed)
                if terms and subject in (terms.name, terms.names) and scope in ("", terms.kind):
                    return [Slot(slot, "")]
        return []

    async def _holders_before(self, name: int | str, recorded: Recorded) -> list[int]:
        """Return the sites that already had a name when a withdrawal was recorded."""
        entries = _before(await self._live.store.labelled(f"name:{name}"), recorded.sequence)
        return [fact.twin_id for fact in map(fact_of, entries) if isinstance(fact, Site)]

    async def _against_site(self, withdrawal: Withdrawal, site: Site | Export, returned: list[Fact]) -> list[Fact]:
        match withdrawal.action:
            case "remove" | "suspend" if site.twin_id in self._live.directory.removed:
                return []
            case "remove" if isinstance(site, Site) and withdrawal.subject != site.name:  # a name may have moved
                return [await self._sites.removal_of(site)]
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
