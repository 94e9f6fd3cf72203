"""The routes that other networks use: to become a partner, and to follow their extract."""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any

from aiohttp import hdrs, web

from relay.directory.writer import NotPrimary
from relay.limits.address_rates import AddressRates
from relay.network.partners.exports import write_all
from relay.network.partners.extract import (
    CURSOR_CHARS_MAX,
    PAGE_BYTES_MAX,
    PARTNERS_PATH,
    WAIT_S,
    head_entries,
    read_extract,
)
from relay.network.partners.handshake import beginning, has_begun, read_proposal
from relay.network.partners.importer import Importer
from relay.network.partners.invitations import PartnerInvitations, partnership_of
from relay.network.partners.link_state import LISTED_MAX, LinkStates
from relay.network.partners.pages import ExtractPages
from relay.network.partners.returned import is_behind, newer_entry, present_keys
from relay.registry.access import NotAMember
from relay.registry.parsing import read_json
from relay.registry.responses import Rejected, json_response, with_error_responses
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import NETWORK_KEY_BYTES
from rmb_peer.protocol.directory.facts import Fact
from rmb_peer.protocol.directory.keys import NetworkKeys, OtherRecoveryKey
from rmb_peer.protocol.directory.partner_facts import Partner, PartnerRelay
from rmb_peer.protocol.directory.relay_entries import referral
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.twin_record import hex_field
from rmb_peer.registry.credentials import proven_account
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.logs import event, get_logger

FAILED_JOINS_PER_MINUTE = 60.0
"""Maximum requests without a valid invitation per minute from one IP address."""

REQUESTS_PER_MINUTE = 300.0
"""Maximum requests for its extract per minute from one partner, for each of up to four relays."""

_BYTES_PER_REQUEST = 32 * 1024
"""A response counts as one more request for each so many bytes."""

_RELAYS_COUNTED_MAX = 4
_LOG = get_logger("relay.partners")


class PartnerRoutes:
    """The handlers under `/network/partners`."""

    def __init__(
        self, redis: Store, importer: Importer, pages: ExtractPages, names: Callable[[], Collection[str]]
    ) -> None:
        """`names` returns the names under which partners address this relay."""
        self._live = importer.live
        self._partners = importer.live.directory.partners
        self._importer = importer
        self._pages = pages
        self._redis = redis
        self._names = names
        self._invitations = PartnerInvitations(redis, importer.live.writer)
        self._states = LinkStates(redis)
        self._joins = AddressRates(FAILED_JOINS_PER_MINUTE)
        self._strangers = AddressRates(FAILED_JOINS_PER_MINUTE)
        self._requests = AddressRates(REQUESTS_PER_MINUTE)
        self._reported: dict[bytes, set[int]] = {}
        self._is_closed = False
        importer.live.on_reset.append(self._reported.clear)

    def add_to(self, app: web.Application) -> None:
        """Add the routes."""
        app.router.add_post(PARTNERS_PATH, with_error_responses(self._join))
        app.router.add_post(PARTNERS_PATH + "/{key}/extract", with_error_responses(self._extract))
        app.on_shutdown.append(self._stop_waiting)

    async def _stop_waiting(self, _: web.Application) -> None:
        self._is_closed = True
        for waiting in self._pages.waiting.values():
            for woken in waiting.values():
                woken.set()

    async def _join(self, request: web.Request) -> web.Response:
        """Handle `POST /network/partners`. A partner gets the response again, in case the first one was lost."""
        live = self._live
        address = request.remote or ""
        _check_rate(self._joins, address, 1)
        body = await read_json(request, PAGE_BYTES_MAX)
        await live.sync()
        keys, ticket = read_proposal(body, live.directory, live.network.key)
        key = keys.network
        try:
            if not has_begun(live.directory, Partner(key, "", partnership_of(ticket))):
                await self._begin(keys, ticket, body)
                self._joins.charge(address, -1, time.monotonic())
        except RegistryRefused as error:
            raise Rejected(409 if isinstance(error, NotPrimary) else 403, error.detail) from None
        entries = head_entries(live.directory, self._partners.known[key])
        return json_response(200, {"entries": [entry.to_json() for entry in entries]})

    async def _begin(self, keys: NetworkKeys, ticket: str, body: Any) -> None:
        live = self._live
        key = keys.network
        terms = (await self._invitations.check(ticket, time.time())).terms
        if key == live.network.key:
            raise RegistryRefused("a network cannot be its own partner")
        partner = Partner(key, terms.name, partnership_of(ticket), is_private=terms.is_private)
        extract = await self._importer.in_thread(lambda: read_extract(body, keys, live.network.key))

        async def plan() -> Sequence[Fact]:
            await live.sync()
            if self._partners.is_active(key) and not has_begun(live.directory, partner):
                raise RegistryRefused("the two networks are partners already: to begin again, both end that first")
            facts = beginning(live.directory, live.network, partner, extract)
            if has_begun(live.directory, partner):
                return facts
            ending = (await self._invitations.check(ticket, time.time())).ending
            return [*facts[:-1], ending, partner]  # never on a later page than the partner

        await write_all(live.writer, plan)
        await live.sync()
        event(_LOG, logging.INFO, "a network has become a partner", partner=partner.name, key=key.hex())

    async def _extract(self, request: web.Request) -> web.Response:
        """Handle `POST /network/partners/{key}/extract`."""
        body = await self._meet(request)
        relay = self._caller(request)
        relays = sum(not one.is_retired for one in self._partners.relays[relay.partner].values())
        cost = 1 / min(relays, _RELAYS_COUNTED_MAX)
        client = f"partner {relay.partner.hex()}"
        _check_rate(self._requests, client, cost)
        match body := body or await read_json(request):
            case {"cursor": str(cursor), "wait": int(wait_s), "not_imported": list(ids)} if (
                len(cursor) <= CURSOR_CHARS_MAX and len(ids) <= LISTED_MAX and all(type(one) is int for one in ids)
            ):
                pass
            case _:
                raise BadRequest(f"expected `cursor`, `wait`, `entries` and up to {LISTED_MAX} ids in `not_imported`")
        returned = None
        if (partner := self._partners.known[relay.partner]).is_active:
            with suppress(RegistryUnavailable):  # a full Redis must not hold back withdrawals
                await self._states.set_asked(partner.key, time.time())
            await self._note_not_imported(partner, ids)
            if not await self._take_move(partner, relay.key, body):
                wait_s = 0  # so that it tells the next relay, which may be the primary
            returned = await newer_entry(self._redis, self._partners.keys_of(partner.key), relay, body)
        page = await self._next_page(relay, cursor, 0 if returned else min(wait_s, WAIT_S))
        page["newer_entry"] = returned
        if partner.is_active and returned is None and is_behind(relay, body):
            page["is_behind"] = True
        self._caller(request)  # it may have been retired meanwhile
        response = json_response(200, page)
        self._requests.charge(client, cost * (response.content_length or 0) / _BYTES_PER_REQUEST, time.monotonic())
        return response

    async def _meet(self, request: web.Request) -> Any:
        """Accept a partner's new relay or key by the entries that it sends. Return the body if it was read for that."""
        key, signer = self._keys_of(request)
        partner = self._partners.known.get(key)
        relay = self._partners.relays.get(key, {}).get(signer)
        is_unknown = relay is None or relay.is_retired  # a thief may have retired it
        if not (signer and partner and (partner.is_dormant(time.time()) or (partner.is_active and is_unknown))):
            return None
        _check_rate(self._strangers, request.remote or "", 1)
        try:
            await self._take_move(partner, signer, body := await read_json(request))
        except InvalidSignature as error:
            if relay is None or isinstance(error, OtherRecoveryKey):
                raise
            rejection = NotAMember("the requesting relay does not use the present signing key of its network")
            rejection.entries = await present_keys(self._redis, self._partners.keys_of(key))
            raise rejection from None
        return body

    async def _take_move(self, partner: Partner, relay_key: bytes, body: Any) -> bool:
        try:
            return await self._importer.take_move(partner, relay_key, body)
        except RegistryRefused as error:  # its text may name other partners
            event(_LOG, logging.WARNING, "cannot follow a partner", partner=partner.name, reason=error.detail)
            raise Rejected(409, "this relay cannot store the change: its log has the reason") from None

    def _keys_of(self, request: web.Request) -> tuple[bytes, bytes]:
        """Return the key of the network that a request names, and the key that has signed it, which may be empty."""
        if entries := referral(self._live.directory, self._live.relay_key):
            text = "this relay was removed from its network: use the other relays"
            raise Rejected(503, text, entries=[entry.to_json() for entry in entries])
        key = hex_field(dict(request.match_info), "key", NETWORK_KEY_BYTES)
        try:
            signer = proven_account(request.headers.get(hdrs.AUTHORIZATION, ""), self._names(), time.time())
        except (BadRequest, InvalidSignature) as error:
            raise NotAMember(str(error)) from None
        return key, signer or b""

    def _caller(self, request: web.Request) -> PartnerRelay:
        key, signer = self._keys_of(request)
        relay = self._partners.relays.get(key, {}).get(signer)
        if relay is None or relay.is_retired or key not in self._partners.known:
            raise NotAMember("this network does not know the requesting relay as that of a partner")
        return relay

    async def _note_not_imported(self, partner: Partner, reported: list[int]) -> None:
        ids = {one for one in reported if self._partners.is_exported(one, partner.key)}
        if ids != (before := self._reported.get(partner.key)):
            await self._states.set_not_imported_there(partner.key, ids)
            self._reported[partner.key] = ids
            if new := ids - (before or set()):
                text = "a partner cannot use sites, because their ids are taken there: remove and invite them again"
                event(_LOG, logging.WARNING, text, partner=partner.name, twins=sorted(new))

    async def _next_page(self, relay: PartnerRelay, cursor: str, wait_s: float) -> dict[str, Any]:
        """Wait for a page with news. Each relay has one waiting request: a further one ends the earlier one."""
        waiting = self._pages.waiting.setdefault(relay.partner, {})
        clock = asyncio.get_running_loop().time
        if (earlier := waiting.get(relay.key)) is not None:
            earlier.set()
        waiting[relay.key] = woken = asyncio.Event()
        until_s = clock() + wait_s
        try:
            while True:
                woken.clear()
                page = await self._pages.page(relay.partner, cursor)
                is_over = self._is_closed or waiting.get(relay.key) is not woken or clock() >= until_s
                if is_over or page["cursor"] != cursor:
                    return page
                await is_set_within(woken, until_s - clock())
        finally:
            if waiting.get(relay.key) is woken:
                del waiting[relay.key]


def _check_rate(rates: AddressRates, client: str, cost: float) -> None:
    if seconds := math.ceil(rates.spend(client, cost, time.monotonic())):
        raise Rejected(429, f"too many requests: try again in {seconds} s", {"Retry-After": str(seconds)})
