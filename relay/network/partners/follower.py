"""Follows one partner's extract, at any of its relays."""

import asyncio
import logging
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Any

from relay.network.partners.client import PartnerClient
from relay.network.partners.extract import CURSOR_CHARS_MAX, PAGE_BYTES_MAX, WAIT_S, read_entries
from relay.network.partners.importer import Importer
from relay.network.partners.imports import Import
from relay.network.partners.link_state import CONTACT_S_MAX, LISTED_MAX, LinkState, LinkStates
from relay.network.partners.returned import EntryRenewal, take_returned
from relay.registry.store import RegistryStore
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.directory.partner_facts import VOID, Partner, PartnerRelay
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.releases import UPGRADE
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.network.relay_entries import fetch_relay_entries
from rmb_peer.registry.read_limits import PageBudget
from rmb_peer.runtime.concurrency.tasks import Stopped, is_set_within, unless_stopped
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.failures import unexpected
from rmb_peer.runtime.network.relay_trust import is_untrusted
from rmb_peer.runtime.token_bucket import Rate

READS = Rate(PAGE_BYTES_MAX / 4, 16 * PAGE_BYTES_MAX)
"""The bytes per second that a relay reads from one partner."""

RETRY_S_MIN = 0.1
RETRY_S_MAX = 3.0

AGAIN_S = 10.0
"""Seconds after which the whole extract is read again if the budget for writes has delayed a part of it."""

DELAYED = "the partner changes its extract too often or shares too many sites, so additions are delayed"

_PROBLEMS_MAX = 10
_WARN_AFTER_S = 5.0
_LOG = get_logger("relay.partners")


class PartnerFollower:
    """The link with one partner, for one partnership."""

    def __init__(
        self,
        partner: Partner,
        importer: Importer,
        client: PartnerClient,
        registry: RegistryStore,
        states: LinkStates,
        state: LinkState,
    ) -> None:
        """Continue from the stored `state`."""
        self._partner = partner
        self._importer = importer
        self._live = importer.live
        self._partners = importer.live.directory.partners
        self._client = client
        self._registry = registry
        self._states = states
        self._state = replace(state, not_imported=[], over_limit=[], asks_every_s=0.0)
        self._reads = PageBudget(READS)
        self._renewal = EntryRenewal(importer.live)
        self._interrupted = asyncio.Event()
        self._known = self._circumstances()
        self._cursor = ""
        self._basis: object = None
        self._is_reading_all = True
        self._turn = 0
        self._asked: set[bytes] = set()
        self._again_at_s: float | None = None
        self._bad_records: dict[int, str] = {}
        self._failing_since_s: float | None = None
        self._has_warned = False

    def _relays(self) -> list[PartnerRelay]:
        return [one for one in self._partners.relays.get(self._partner.key, {}).values() if not one.is_retired]

    def _circumstances(self) -> object:
        return self._relays(), self._live.directory.primary, self._live.directory.relays.get(self._live.relay_key)

    def look(self) -> None:
        """End the waiting request if the partner's relays, this relay's address or the primary have changed."""
        if (now := self._circumstances()) != self._known:
            self._known = now
            self._interrupted.set()

    async def run(self) -> None:
        """Follow until cancelled. Ask the relays in turn: one may be cut off, and each must see that it is reached."""
        pause_s = 0.0
        turned_s = time.monotonic()
        while True:
            self._interrupted.clear()
            started_s = time.monotonic()
            try:
                has_news = await self._step()
            except Stopped:
                continue
            except (RegistryUnavailable, RegistryRefused, BadRequest, InvalidSignature) as error:
                has_news = False
                self._failed(without_wire_prefix(str(error)))
            except Exception as error:  # noqa: BLE001  # the relay and its other links must go on
                has_news = False
                self._failed(unexpected(error))
            with suppress(RegistryUnavailable):  # the registry logs the outage
                await self._states.save(self._partner.key, self._state)
            if has_news or time.monotonic() - started_s > RETRY_S_MAX:
                pause_s = 0.0
            if not has_news or time.monotonic() - turned_s >= WAIT_S:
                self._turn = self._turn + 1
                turned_s = time.monotonic()
            if not has_news:
                pause_s = min(max(RETRY_S_MIN, 2 * pause_s), RETRY_S_MAX / max(1, len(self._relays())))
                await is_set_within(self._interrupted, pause_s)

    async def _step(self) -> bool:
        """Request and apply one page, and return whether it had news."""
        if not (relays := self._relays()):
            if void := [one for one in self._partners.relays.get(self._partner.key, {}).values() if one.stated == VOID]:
                await self._ask_for_entry(void[self._turn % len(void)])
                raise RegistryUnavailable("the partner has replaced its signing key, and no relay of that key is known")
            raise RegistryUnavailable("the partner has no relay left: end the partnership, and begin a new one")
        relay = relays[self._turn % len(relays)]
        self._state = replace(self._state, relay=relay.name)
        signing = self._partners.keys_of(self._partner.key).signing
        await self._start_again_if_due(signing)
        body = await self._request(relay)
        await take_returned(self._live, body)
        await self._renewal.take(body)
        if not isinstance(cursor := body.get("cursor"), str) or len(cursor) > CURSOR_CHARS_MAX or not cursor.isascii():
            raise BadRequest(f"{relay.name} sent no valid cursor")
        if "revision" not in body:
            raise BadRequest(f"{relay.name} runs an outdated release: ask its operator to {UPGRADE}")
        extract = await self._importer.read(self._partner, body)
        result, is_complete = await self._importer.take_page(self._partner, extract)
        if not is_complete and self._again_at_s is None:
            self._again_at_s = time.monotonic() + AGAIN_S
        has_more = body.get("more") is True or extract.keys is None or extract.keys.signing != signing
        if self._is_reading_all and not has_more:
            await self._importer.take_last_page(self._partner, extract, is_delayed=self._again_at_s is not None)
            self._is_reading_all = False
        self._expect_requests()
        self._succeeded(extract.exports, result, has_more=has_more)
        has_news = cursor != self._cursor
        self._cursor = cursor
        return has_news

    async def _start_again_if_due(self, signing: bytes) -> None:
        """Drop the cursor if this relay may lack what it has read: after a delay, promotion, restore or new key."""
        basis = signing, self._live.directory.primary, (await self._registry.changes(None, 1)).feed
        if basis != self._basis:  # the sites with problems may no longer be in the extract
            self._state = replace(self._state, not_imported=[], over_limit=[])
            self._bad_records = {}
        if basis != self._basis or (self._again_at_s is not None and self._again_at_s <= time.monotonic()):
            self._basis = basis
            self._cursor = ""
            self._again_at_s = None
            self._is_reading_all = True

    async def _request(self, relay: PartnerRelay) -> dict[str, Any]:
        live = self._live
        wait_s = WAIT_S if self._again_at_s is None else int(AGAIN_S)
        self._asked.add(relay.key)
        if self._state.error or any(one.key not in self._asked for one in self._relays()):
            wait_s = 0  # to show at once that the link works, here and at each relay of the partner
        places = [Relay(live.relay_key, "").place, KEYS_PLACE]
        if live.network.keys.generation:
            places.append(self._partner.place)  # undoes an ending that a replaced key has signed
        body = {"cursor": self._cursor, "wait": wait_s, "not_imported": self._state.not_imported}
        body["entries"] = [one.to_json() for one in filter(None, map(live.directory.get, places))]
        path = f"/{live.network.key.hex()}/extract"
        is_private = self._partner.is_private
        posting = self._client.post(relay, path, body, is_private=is_private, wait_s=wait_s, budget=self._reads)
        try:
            reply, _ = await unless_stopped(posting, self._interrupted)
        except RegistryUnavailable as error:
            if is_untrusted(error):
                await self._ask_for_entry(relay)
            raise
        if reply.status == HTTPStatus.SERVICE_UNAVAILABLE and isinstance(reply.body, dict) and "entries" in reply.body:
            await self._importer.take_referral(self._partner, reply.body)
        if reply.status == HTTPStatus.UNAUTHORIZED and isinstance(reply.body, dict) and "entries" in reply.body:
            await live.learn(read_entries(reply.body))
        if reply.status != HTTPStatus.OK or not isinstance(reply.body, dict):
            raise RegistryUnavailable(f"{relay.name} answered {reply.status}: {reply.error or 'that is no extract'}")
        return reply.body

    async def _ask_for_entry(self, relay: PartnerRelay) -> None:
        """Apply the entry of a relay that is void or has another certificate. It may be unable to reach this one."""
        get = partial(self._client.get_unverified, relay, is_private=self._partner.is_private, budget=self._reads)
        with suppress(RegistryUnavailable):  # the rejection is reported
            told = await fetch_relay_entries(relay.url, self._partners.keys_of(self._partner.key), get)
            key = told.relay.key if relay.is_retired else relay.key
            await self._importer.take_move(self._partner, key, {"entries": [one.to_json() for one in told.entries]})

    def _expect_requests(self) -> None:
        """Note how often the partner must ask this relay."""
        before = self._state
        now_s = time.time()
        every_s = len(self._live.directory.relays) * CONTACT_S_MAX
        goes_on = every_s == before.asks_every_s and before.contact_s > now_s - CONTACT_S_MAX
        since_s = before.since_s if goes_on else now_s
        self._state = replace(before, asks_every_s=every_s, since_s=since_s)

    def _succeeded(self, ids: Iterable[int], result: Import, *, has_more: bool) -> None:
        before = self._state
        now_s = time.time()
        seen = set(ids)
        name = self._partner.name
        bad = {one: text for one, text in self._bad_records.items() if one not in seen} | result.bad_records
        self._bad_records = dict(list(bad.items())[:_PROBLEMS_MAX])
        is_delayed = self._again_at_s is not None
        self._state = state = replace(
            before,
            contact_s=now_s,
            current_s=before.current_s if has_more or is_delayed else now_s,
            error="",
            problems=[*([DELAYED] * is_delayed), *result.problems, *bad.values()][:_PROBLEMS_MAX],
            not_imported=sorted({*before.not_imported} - seen | {*result.not_imported})[:LISTED_MAX],
            over_limit=sorted({*before.over_limit} - seen | {*result.over_limit})[:LISTED_MAX],
        )
        if state.not_imported and not before.not_imported:
            text = "a partner's sites have ids that are or were in use here: ask it to remove and invite them again"
            event(_LOG, logging.WARNING, text, partner=name, twins=state.not_imported)
        if (state.problems or state.over_limit) and not (before.problems or before.over_limit):
            text = "a part of a partner's extract is not used: see `rmb-relay partner list`"
            event(_LOG, logging.WARNING, text, partner=name)
        if self._has_warned:
            event(_LOG, logging.INFO, "the link with a partner works again", partner=name)
        self._failing_since_s = None
        self._has_warned = False

    def _failed(self, reason: str) -> None:
        self._state = replace(self._state, error=reason)
        self._failing_since_s = self._failing_since_s or time.monotonic()
        if not self._has_warned and time.monotonic() - self._failing_since_s >= _WARN_AFTER_S:
            self._has_warned = True
            event(_LOG, logging.WARNING, "cannot follow a partner", partner=self._partner.name, reason=reason)
