"""The routes with which a relay joins the network, changes its address, and tells anyone who it is."""

import logging
import time
from collections.abc import Callable, Sequence
from typing import Any

from aiohttp import web
from nacl.public import SealedBox
from nacl.signing import VerifyKey

from relay.directory.application import Application, listed_as
from relay.directory.live import LiveDirectory
from relay.directory.writer import NotPrimary
from relay.limits.address_rates import AddressRates
from relay.network.peer_state import RETIRED
from relay.network.relay_invitations import RelayInvitations
from relay.registry.parsing import read_json
from relay.registry.responses import Handler, Rejected, json_response, with_error_responses
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Fact, Relay
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.directory.relay_entries import NONCE_BYTES, referral, signed_entries
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import ACCOUNT_BYTES, Signer
from rmb_peer.protocol.twin_record import hex_field
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.registry.urls import REGISTRY_PATH
from rmb_peer.runtime.logs import event, get_logger

REQUESTS_PER_MINUTE = 60.0
"""Maximum requests to these routes per minute from one IP address."""

OWN_ENTRY_PER_MINUTE = 600.0
"""The separate limit for `GET /network/relays`, which all sites behind one address may need at once."""

_LOG = get_logger("relay.network")


class RelayRoutes:
    """The handlers under `/network/relays`."""

    def __init__(
        self, live: LiveDirectory, invitations: RelayInvitations, now_s: Callable[[], float] = time.time
    ) -> None:
        self._live = live
        self._invitations = invitations
        self._now_s = now_s
        self._rates = AddressRates(REQUESTS_PER_MINUTE)

    def add_to(self, app: web.Application) -> None:
        """Add the routes."""
        path = f"{REGISTRY_PATH}/network/relays"
        app.router.add_post(path, self._guarded(self._join))
        app.router.add_put(path + "/{key}", self._guarded(self._move))
        app.router.add_get(path + "/{key}", self._guarded(self._retirement), allow_head=False)

    def add_own_entry_to(self, app: web.Application, signer: Signer) -> None:
        """Add `GET /network/relays`, which is open to all, because its caller cannot trust the connection."""

        async def own_entry(request: web.Request) -> web.Response:
            live = self._live
            nonce = hex_field(dict(request.query), "nonce", NONCE_BYTES)
            return json_response(200, signed_entries(live.directory, live.network.key, signer, nonce))

        handler = self._guarded(own_entry, AddressRates(OWN_ENTRY_PER_MINUTE))
        app.router.add_get(f"{REGISTRY_PATH}/network/relays", handler, allow_head=False)

    def _guarded(self, handler: Handler, rates: AddressRates | None = None) -> Handler:
        async def guarded(request: web.Request) -> web.Response:
            if (self._rates if rates is None else rates).take(request.remote or "", time.monotonic()):
                raise Rejected(429, "too many requests from your address: try again in 1 s", {"Retry-After": "1"})
            try:
                return await handler(request)
            except RegistryRefused as error:
                raise Rejected(409 if isinstance(error, NotPrimary) else 403, error.detail) from None

        return with_error_responses(guarded)

    async def _join(self, request: web.Request) -> web.Response:
        """Handle `POST /network/relays`. A listed relay gets the response again, in case the first one was lost."""
        live = self._live
        body = await read_json(request)
        relay = Application.read(live.network.key, body).relay
        if not isinstance(ticket := body.get("relay_ticket"), str):
            raise BadRequest("`relay_ticket` is missing")
        await self._check(relay)
        try:
            if relay.key not in live.directory.relays:
                await self._add(relay, ticket)
        except RegistryRefused:
            await self._check(relay)
            if relay.key not in live.directory.relays:  # otherwise another of its processes was faster
                raise
        fields = self._relays()
        if live.directory.relays[relay.key].has_key and live.network.seed is not None:
            box = SealedBox(VerifyKey(relay.key).to_curve25519_public_key())
            fields["sealed_key"] = box.encrypt(live.network.seed).hex()
        return json_response(200, fields)

    async def _add(self, relay: Relay, ticket: str) -> None:
        live = self._live
        with_key, _ = await self._invitations.check(ticket, self._now_s())

        async def plan() -> Sequence[Fact]:
            await self._check(relay)
            _, ending = await self._invitations.check(ticket, self._now_s())
            is_new = relay.key not in live.directory.relays
            return [listed_as(live.directory, relay._replace(has_key=with_key)), ending] if is_new else []

        if await live.writer.change(plan):
            event(_LOG, logging.INFO, "a relay has joined the network", relay=relay.name, has_key=with_key)
        await self._check(relay)

    async def _move(self, request: web.Request) -> web.Response:
        """Handle `PUT /network/relays/{key}`."""
        live = self._live
        relay, replaces, _ = Application.read(live.network.key, await read_json(request))
        if relay.key != _key_in(request):
            raise BadRequest("the path and the body name different keys: make them equal")

        async def plan() -> Sequence[Fact]:
            await self._check(relay)
            if (present := live.directory.get(relay.place)) is None:
                raise RegistryRefused("the directory does not list this relay")
            if present.signature.hex() != replaces:
                raise Rejected(409, "the relay's entry has changed since this request was signed")
            fact = listed_as(live.directory, relay)
            return [] if fact == live.directory.relays[relay.key] else [fact]

        if await live.writer.change(plan):
            event(_LOG, logging.INFO, "a relay of the network has moved", relay=relay.name)
        await live.sync()
        return json_response(200, self._relays())

    async def _retirement(self, request: web.Request) -> web.Response:
        """Handle `GET /network/relays/{key}`, which is open to all, because a retired relay cannot authenticate."""
        await self._live.sync()
        entries = referral(self._live.directory, _key_in(request))
        return json_response(200, {"entries": [entry.to_json() for entry in entries]})

    async def _check(self, relay: Relay) -> None:
        await self._live.sync()
        await self._live.writer.check_primary()
        if relay.key in self._live.directory.retired:
            raise RegistryRefused(RETIRED)

    def _relays(self) -> dict[str, Any]:
        directory = self._live.directory
        entries = map(directory.get, [KEYS_PLACE, PRIMARY_PLACE, *(relay.place for relay in directory.relays.values())])
        return {"entries": [entry.to_json() for entry in entries if entry is not None]}


def _key_in(request: web.Request) -> bytes:
    return hex_field(dict(request.match_info), "key", ACCOUNT_BYTES)
