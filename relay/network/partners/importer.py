"""Stores what partners send: their sites' records at every relay, and the facts that follow at the primary."""

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from relay.directory.live import LiveDirectory
from relay.directory.store import PAGE
from relay.network.partners.exports import write_all
from relay.network.partners.extract import Extract, read_extract
from relay.network.partners.guest_records import GuestRecords, successor
from relay.network.partners.handshake import RESUME_DAYS, ending, resumption
from relay.network.partners.imports import Import, import_page, import_relays
from relay.network.partners.link_state import OTHER_PARTNERSHIP
from relay.network.partners.new_keys import key_change, unconfirmed
from rmb_peer.protocol.directory.facts import Fact, removal_place, site_place
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.partner_facts import SHARED_MAX, Partner, PartnerKeys
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.token_bucket import Bucket, Rate

WRITES = Rate(1, 2 * SHARED_MAX)
"""The facts that one partner can make the primary write, apart from withdrawals. Every site receives each of them."""

RENEWALS = Rate(1 / 3600, 2)
"""How often a partner's new signing key refills its `WRITES`, which a thief may have used up."""

_NOT_ENDED_HERE = (
    "the partner has an ending that this network's key has signed. If it was meant, run `rmb-relay partner end`. "
    f"If not, the key has leaked: run `rmb-relay replace-key` within {RESUME_DAYS} days"
)

T = TypeVar("T")
_LOG = get_logger("relay.partners")


class Importer:
    """Applies extracts. Any method may raise `RegistryUnavailable`, or `RegistryRefused` as after a promotion."""

    def __init__(self, live: LiveDirectory, records: GuestRecords) -> None:
        self.live = live
        self._records = records
        self._budgets: defaultdict[bytes, Bucket] = defaultdict(lambda: Bucket(WRITES))
        self._renewals: defaultdict[bytes, Bucket] = defaultdict(lambda: Bucket(RENEWALS))
        self._retired: dict[bytes, tuple[NetworkKeys | None, set[bytes]]] = {}
        """The retirements in each partner's latest page. The directory has only those of relays that it has listed."""
        self._verifying = asyncio.Lock()
        self._writing = asyncio.Lock()  # concurrent writers would only make each other retry

    async def in_thread(self, verify: Callable[[], T]) -> T:
        """Run a verification off the event loop. All partners together occupy one thread."""
        async with self._verifying:
            return await asyncio.to_thread(verify)

    async def read(self, partner: Partner, body: Any) -> Extract:
        """Verify what a partner has sent, as `read_extract` does, and follow the keys that it states."""
        live = self.live
        known = self.live.directory.partners.keys_of(partner.key)
        extract = await self.in_thread(lambda: read_extract(body, known, live.network.key))
        assert extract.keys is not None
        if extract.keys != known and live.is_primary:
            async with self._writing:
                await self._follow_keys(partner, known, extract)
        if partner.is_active and not self._is_valid(partner, extract.keys):
            raise RegistryUnavailable(
                "a signing key was replaced, and its partner's primary relay has not followed yet"
            )
        return extract

    async def _follow_keys(self, partner: Partner, known: NetworkKeys, extract: Extract) -> None:
        live = self.live
        partners = self.live.directory.partners
        now_s = time.monotonic()
        is_replaced = extract.keys is not None and extract.keys.is_later_than(known)
        is_renewed = is_replaced and not self._renewals[partner.key].wait_s(1, now_s)
        if is_replaced and not is_renewed and self._budgets[partner.key].wait_s(1, now_s):
            return
        last: list[Fact] = []

        async def plan() -> Sequence[Fact]:
            await live.sync()
            last.clear()
            if (partners.known.get(partner.key), partners.keys_of(partner.key)) != (partner, known):
                return []
            resumed = resumption(live.directory, live.network, partner, extract, time.time())
            if not resumed and not partner.is_active:
                return []
            if not is_replaced:
                return [PartnerKeys(*extract.keys, extract.proof)] if extract.keys else []
            change = key_change(live.directory, partner, extract)
            if len(change.voided) + len(change.switch) < PAGE:
                last.extend([*change.switch, *resumed])
            return [*change.voided[:PAGE], *last]

        while await live.writer.change(plan) and not last:
            pass
        if last:
            if is_renewed:
                self._renewals[partner.key].spend(1, now_s)
                self._budgets[partner.key].tokens = WRITES.burst
            self._budgets[partner.key].spend(len(last), now_s)
            text = "a partner has replaced its signing key"
            event(_LOG, logging.WARNING, text, partner=partner.name, resumed=not partner.is_active)
            await live.sync()

    def _is_valid(self, partner: Partner, keys: NetworkKeys | None) -> bool:
        """Return whether the keys that have verified an extract have the partner's present signing key."""
        return keys is not None and keys.signing == self.live.directory.partners.keys_of(partner.key).signing

    async def take_page(self, partner: Partner, extract: Extract) -> tuple[Import, bool]:
        """Apply a page, and also return whether the limits have allowed all of it.

        Raises:
            BadRequest: it does not belong to the present partnership.
        """
        live = self.live
        if extract.about_us is None or extract.about_us[1].invitation != partner.invitation:
            has_other = extract.about_us is not None and extract.about_us[1].is_active
            raise BadRequest(OTHER_PARTNERSHIP if has_other else "its extract is not for the present partnership")
        if not extract.about_us[1].is_active:
            if extract.about_us[1].may_resume:
                raise BadRequest(_NOT_ENDED_HERE)
            await self._end(partner, extract)
            return Import(problems=["the partner has ended the partnership"]), True
        self._retired[partner.key] = extract.keys, {key for _, key in extract.retired}
        places = {place: one for one in extract.exports for place in (site_place(one), removal_place(one))}
        own_ids = {places[entry.place] for entry in await live.store.get(places)}
        result = import_page(live.directory, partner, extract, own_ids, {})
        versions = await self._store_records(partner, extract, result)

        def plan() -> Import:
            return import_page(live.directory, partner, extract, own_ids, versions)

        return result, (not live.is_primary or await self._write(partner, extract, plan)) and not result.is_full

    async def take_last_page(self, partner: Partner, extract: Extract, *, is_delayed: bool) -> None:
        """Withdraw the guests that only a replaced key has stated. All pages must have had the keys of `extract`."""
        live = self.live

        async def plan() -> Sequence[Fact]:
            await live.sync()
            void = unconfirmed(live.directory.partners, partner.key, is_delayed=is_delayed)
            return void if self._is_valid(partner, extract.keys) else []

        if live.is_primary and await plan():
            await write_all(live.writer, plan)

    async def take_move(self, partner: Partner, key: bytes, body: Any) -> bool:
        """Apply the entry that a partner's relay sends about itself. Return false if only the primary can do that.

        A partner whose only relay has moved, or was replaced, could not be found otherwise.
        """
        live = self.live
        sent = await self.read(partner, body)
        keys, retired = self._retired.get(partner.key, (None, set()))
        is_retired = key in retired and self._is_valid(partner, keys)
        own = Extract(relays=[one for one in sent.relays if one[1].key == key and not is_retired])
        if not partner.is_active or not import_relays(live.directory, partner, own).additions:
            return True
        if live.is_primary:
            await self._write(partner, sent, lambda: import_relays(live.directory, partner, own))
        return live.is_primary

    async def take_referral(self, partner: Partner, body: Any) -> None:
        """Apply the entries with which a partner's retired relay refers to its successors."""
        live = self.live
        if live.is_primary:
            sent = await self.read(partner, body)
            await self._write(partner, sent, lambda: import_relays(live.directory, partner, sent))

    async def _store_records(self, partner: Partner, extract: Extract, result: Import) -> dict[int, int]:
        """Store the newer records of the accepted sites, and return the version that each site has then."""
        if not result.accounts:
            return {}
        kept = await self._records.stored(partner.key, result.accounts)

        def newer() -> dict[int, SignedTwin]:
            found = {}
            for one in result.accounts.keys() & extract.records.keys():
                try:
                    if record := successor(extract.records[one], kept.get(one), result.accounts[one], int(time.time())):
                        found[one] = record
                except InvalidSignature as error:
                    result.bad_records[one] = f"the record of site {one} is not used: {error.detail}"
            return found

        await self._records.store(partner.key, (new := await self.in_thread(newer)).values())
        twins = (record.twin for record in (kept | new).values())
        return {twin.id: twin.version for twin in twins if twin.descends_from(result.accounts[twin.id])}

    async def _write(self, partner: Partner, extract: Extract, plan: Callable[[], Import]) -> bool:
        """Write all withdrawals, and the additions that the budget allows; return whether those were all."""
        live = self.live
        budget = self._budgets[partner.key]
        paid = wanted = 0

        async def facts() -> Sequence[Fact]:
            nonlocal paid, wanted
            await live.sync()
            is_valid = live.directory.partners.known.get(partner.key) == partner and self._is_valid(
                partner, extract.keys
            )
            result = plan() if is_valid else Import()
            budget.refill(time.monotonic())
            wanted = len(result.additions)
            paid = min(wanted, max(0, int(budget.tokens)))
            return [*result.withdrawals, *result.additions[:paid]]

        if (first := plan()).withdrawals or first.additions:
            async with self._writing:
                await live.writer.change(facts)
                budget.spend(paid, time.monotonic())
                await live.sync()
        return paid == wanted

    async def _end(self, partner: Partner, extract: Extract) -> None:
        async def plan() -> Sequence[Fact]:
            await self.live.sync()
            may_resume = self.live.directory.partners.keys_of(partner.key).recovery is not None
            until_s = int(time.time()) + RESUME_DAYS * 86400 if may_resume else 0
            return (
                ending(self.live.directory, partner, resume_until_s=until_s)
                if self._is_valid(partner, extract.keys)
                else []
            )

        if self.live.is_primary:
            event(_LOG, logging.WARNING, "a partner has ended the partnership", partner=partner.name)
            await write_all(self.live.writer, plan)
