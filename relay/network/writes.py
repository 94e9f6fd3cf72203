"""The handlers for claims, records and names in a named network, where the directory decides; see `api`."""

from collections.abc import Callable, Collection, Iterator
from typing import Protocol

from aiohttp import web

from relay.directory.writer import NotPrimary
from relay.network.directory_routes import ServedNetwork
from relay.network.members import Members
from relay.network.peers.service import Peers
from relay.network.turned_away import TurnedAway
from relay.registry.access import NotAMember, raise_if_refused
from relay.registry.errors import IdNotYours, NameConflict, RegistryFull, VersionNotGreater
from relay.registry.parsing import parse_twin_id, read_claim, read_name, read_record
from relay.registry.rates import RegistryRates
from relay.registry.responses import Rejected, json_response
from relay.registry.store import RegistryStore
from relay.signin.token import ticket_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RateLimited, RegistryUnavailable


class _Network(Protocol):
    members: Members
    peers: Peers
    served: ServedNetwork

    def relay_names(self) -> Iterator[str]: ...


class NetworkWrites:
    """Responds to the writes that only the primary decides. Each is authenticated by its signature."""

    def __init__(self, network: _Network, store: RegistryStore, names: Collection[str], limits: RegistryRates) -> None:
        self._network = network
        self._members = network.members
        self._store = store
        self._names = names
        self._limits = limits
        self._turned_away = TurnedAway(network.served.metrics, "join", "a machine cannot join the network")

    async def claim(self, request: web.Request) -> web.Response:
        """Handle `POST /twins`: make an invited account a site, or return the id that it has."""
        if (passed := await self._pass_on(request, self._limits.claim)) is not None:
            return passed
        claim = await read_claim(request, {*self._names, *self._network.relay_names()}, self._names)
        try:
            claimed = await self._members.join(self._store, claim.account, ticket_of(request), claim.name)
        except NotPrimary as error:
            raise RegistryUnavailable(error.detail) from None
        except RateLimited as error:
            raise Rejected(429, error.detail, {"Retry-After": "2"}) from None
        except (RegistryFull, NameConflict, NotAMember, BadRequest) as error:
            self._turned_away.note(claim.account, site=claim.name, address=request.remote, reason=str(error))
            if isinstance(error, NotAMember | BadRequest):
                raise
            raise Rejected(409 if claim.name and isinstance(error, NameConflict) else 403, error.detail) from None
        return json_response(201 if claimed.new else 200, {"id": claimed.id})

    async def store(self, request: web.Request) -> web.Response:
        """Handle `PUT /twins/{id}`: store a member's record."""
        twin_id = parse_twin_id(request.match_info["id"])
        if (passed := await self._pass_on(request, self._limits.write)) is not None:
            return passed
        record, follows = await read_record(request, twin_id)
        if not await self._is_key_change(record.twin):
            await self._check_not_excluded(twin_id)
        try:
            first = await self._members.store_record(self._store, record, follows)
        except IdNotYours as error:
            raise Rejected(403, error.detail) from None
        except VersionNotGreater as error:
            raise Rejected(409, error.detail, version=error.current) from None
        return json_response(201 if first else 200, record.to_json())

    async def store_name(self, request: web.Request) -> web.Response:
        """Handle `PUT /twins/{id}/name`: store a member's signature of its name in the directory."""
        twin_id = parse_twin_id(request.match_info["id"])
        if (passed := await self._pass_on(request, self._limits.write)) is not None:
            return passed
        signed = await read_name(request, twin_id)
        await self._check_not_excluded(twin_id)
        try:
            await self._members.store_name(self._store, signed)
        except (IdNotYours, NameConflict) as error:
            raise Rejected(409 if isinstance(error, NameConflict) else 403, error.detail) from None
        return json_response(200, signed.to_json())

    async def _pass_on(self, request: web.Request, limit: Callable[[web.Request], None]) -> web.Response | None:
        """Apply a rate limit, unless another relay has. Return the primary's response, unless this is the primary."""
        if not self._network.peers.is_from_relay(request) and not await self._members.rates.take(request):
            limit(request)
        return await self._network.peers.pass_on(request)

    async def _is_key_change(self, twin: Twin) -> bool:
        """Return whether a suspended site changes its keys: it must be able to replace a stolen one first."""
        if not self._members.rule.is_shut_out(twin.id) or (held := await self._store.get(twin.id)) is None:
            return False
        return (twin.account, twin.keys) != (held.account, held.keys)

    async def _check_not_excluded(self, twin_id: int) -> None:
        await self._store.exclusions.check(twin_id)
        if self._members.rule.is_shut_out(twin_id):
            raise_if_refused(await self._members.admit(twin_id, None))
