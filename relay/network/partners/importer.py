"""Stores what partners send: their sites' records at every relay, and the facts that follow at the primary."""

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from relay.directory.live import LiveDirectory
from relay.network.partners.exports import write_all
from relay.network.partners.extract import Extract, read_extract
from relay.network.partners.guest_records import GuestRecords, successor
from relay.network.partners.handshake import ending
from relay.network.partners.imports import Import, import_page, import_relays
from rmb_peer.protocol.directory.facts import Fact, removal_place, site_place
from rmb_peer.protocol.directory.partner_facts import SHARED_MAX, Partner
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.token_bucket import Bucket, Rate

WRITES = Rate(1, 2 * SHARED_MAX)
"""The facts that one partner can make the primary write, apart from withdrawals. Every site receives each of them."""

T = TypeVar("T")
_LOG = get_logger("relay.partners")


class Importer:
    """Applies extracts. Any method may raise `RegistryUnavailable`, or `NotPrimary` just after a promotion."""

    def __init__(self, live: LiveDirectory, records: GuestRecords) -> None:
        self.live = live
        self._records = records
        self._budgets: defaultdict[bytes, Bucket] = defaultdict(lambda: Bucket(WRITES))
        self._retired: dict[bytes, set[bytes]] = {}
        """The retirements in each partner's latest page. The directory has only those of relays that it has listed."""
        self._verifying = asyncio.Lock()
        self._writing = asyncio.Lock()  # concurrent writers would only make each other retry

    async def in_thread(self, verify: Callable[[], T]) -> T:
        """Run a verification off the event loop. All partners together occupy one thread."""
        async with self._verifying:
            return await asyncio.to_thread(verify)

    async def take_page(self, partner: Partner, extract: Extract) -> tuple[Import, bool]:
        """Apply a page, and also return whether the limits have allowed all of it.

        Raises:
            BadRequest: it does not belong to the present partnership.
        """
        live = self.live
        if extract.about_us is None or extract.about_us[1].invitation != partner.invitation:
            raise BadRequest("its extract is not for the present partnership")
        if not extract.about_us[1].is_active:
            await self._end(partner)
            return Import(problems=["the partner has ended the partnership"]), True
        self._retired[partner.key] = {key for _, key in extract.retired}
        places = {place: one for one in extract.exports for place in (site_place(one), removal_place(one))}
        own_ids = {places[entry.place] for entry in await live.store.get(places)}
        result = import_page(live.directory, partner, extract, own_ids, {})
        versions = await self._store_records(partner, extract, result)

        def plan() -> Import:
            return import_page(live.directory, partner, extract, own_ids, versions)

        return result, (not live.is_primary or await self._write(partner, plan)) and not result.is_full

    async def take_move(self, partner: Partner, key: bytes, body: Any) -> bool:
        """Apply the entry that a partner's relay sends about itself. Return false if only the primary can do that.

        A partner whose only relay has moved, or was replaced, could not be found otherwise.
        """
        live = self.live
        sent = await self.in_thread(lambda: read_extract(body, partner.key, live.network.key))
        retired = self._retired.get(partner.key, ())
        own = Extract(relays=[one for one in sent.relays if one[1].key == key and key not in retired])
        if not import_relays(live.directory, partner, own).additions:
            return True
        if live.is_primary:
            await self._write(partner, lambda: import_relays(live.directory, partner, own))
        return live.is_primary

    async def take_referral(self, partner: Partner, body: Any) -> None:
        """Apply the entries with which a partner's retired relay refers to its successors."""
        live = self.live
        if live.is_primary:
            sent = await self.in_thread(lambda: read_extract(body, partner.key, live.network.key))
            await self._write(partner, lambda: import_relays(live.directory, partner, sent))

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

    async def _write(self, partner: Partner, plan: Callable[[], Import]) -> bool:
        """Write all withdrawals, and the additions that the budget allows; return whether those were all."""
        live, budget = self.live, self._budgets[partner.key]
        paid = wanted = 0

        async def facts() -> Sequence[Fact]:
            nonlocal paid, wanted
            await live.sync()
            result = plan() if live.directory.partners.known[partner.key] == partner else Import()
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

    async def _end(self, partner: Partner) -> None:
        async def plan() -> Sequence[Fact]:
            await self.live.sync()
            return ending(self.live.directory, partner)

        if self.live.is_primary:
            event(_LOG, logging.WARNING, "a partner has ended the partnership", partner=partner.name)
            await write_all(self.live.writer, plan)
