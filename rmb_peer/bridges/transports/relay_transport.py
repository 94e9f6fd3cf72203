"""Transport of requests between bridges through relays, with optional direct (relay-free) connections.

A bridge connects to the relays under its twin id and the session name `bridge`.
"""

import asyncio
import logging
import random
import shlex
import time
from collections.abc import Callable, Container

from rmb_peer.bridges.absence import ExpiredUnread, has_expired_unread
from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.core.object_requests import BYTES
from rmb_peer.bridges.identity import author_search
from rmb_peer.bridges.nats.budget import UNSENT_BYTES
from rmb_peer.bridges.transports.admission import Admission
from rmb_peer.bridges.transports.transport_common import PREFIX, UnknownAccount
from rmb_peer.direct.dispatcher import Handler
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.links import Links
from rmb_peer.direct.paths import Paths
from rmb_peer.direct.quic import Socket
from rmb_peer.direct.twin_links import TwinLinks
from rmb_peer.direct.twins import ADDRESSES
from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.own_twin import KNOWN_TIMEOUT_S, found_or_cached, recall_own_twin, request_own_twin
from rmb_peer.endpoint.plan_selection import plan_relays
from rmb_peer.endpoint.relay_plan import RelayPolicy, Role
from rmb_peer.endpoint.relays import Relays
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.endpoint.startup import starting_endpoint
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.names import FAIL_FAST
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.cached import CachedRegistry, stale_s_of
from rmb_peer.registry.configured_ids import ConfiguredIds
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.name_changes import NameChanges
from rmb_peer.registry.pin_tables import MemoryPinTable
from rmb_peer.registry.stored_records import StoredRecords
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger

SESSION = "bridge"
"""Session name under which a bridge connects, so that it can run beside a gateway with the same identity."""

RETRY_S_FIRST = 0.5
RETRY_S_MAX = 30.0
SEARCH_PAUSE_S_PER_TWIN = 0.3

_LOG = get_logger("bridge")


def relay_policy(settings: BridgeSettings) -> RelayPolicy:
    """Return how a bridge chooses among the relays of a named network."""
    role: Role = "registers" if settings.register else "guest"
    return RelayPolicy(settings.relays, role, settings.configured_relays_only, settings.metered)


class RelayBridgeTransport:
    """A bridge transport that sends requests through relays, or over direct links where those are not slower."""

    def __init__(
        self,
        settings: BridgeSettings,
        identity: Identity,
        registry: Registry,
        answer: Handler,
        socket: Socket | None,
        may_know: Callable[[int], bool],
        ticket_of: Callable[[str], str | None],
        admission: Admission | None = None,
    ) -> None:
        self._settings = settings
        self._identity = identity
        self._registry = registry
        self._answer = answer
        self._socket = socket
        self._may_know = may_know
        self._relays = Relays(
            settings.relays, ticket_of=ticket_of, metered=settings.metered, holds_lease=settings.standby
        )
        known = registry.known_twins()
        self._stored = StoredRecords(MemoryPinTable() if known is None else known.cached_table(), stale_s_of(registry))
        self._cache = CachedRegistry(registry, kept=self._stored.by_id)
        self._names = NameChanges(registry.network(), settings.follow_names, self._cache.exclusions.current)
        settings.rules.live.accept_by(self._names)
        self._plan = plan_relays(self._cache, identity, relay_policy(settings))
        self._endpoint: Endpoint | None = None
        self._own_lookup: asyncio.Task[Twin] | None = None
        self._lookup_error = ""
        self._admission = admission or Admission(lambda: settings)
        self._search_again_s: dict[bytes, float] = {}
        self._running_requests = 0
        self.twin: Twin | None = None
        self.links: Links | None = None
        self.paths: Paths | None = None

    async def connect(self, tasks: asyncio.TaskGroup) -> None:
        """Look up or register this bridge's twin, then start its relay and direct connections in `tasks`."""
        twin = await self._find_own_twin(tasks)
        await self.new_holders()  # reads the pins before the first request arrives
        who = LocalTwin(
            twin.id,
            self._identity,
            SESSION,
            sealed_only=self._settings.sealed_only,
            least_format=self._settings.least_format,
            most_format=self._settings.most_format,
        )
        endpoint: Endpoint
        policy = self._admission.policy(twin.id, self._admit, lambda peer: endpoint.gate.outsiders.is_awaited(peer))
        starting = starting_endpoint(twin, who, self._relays, self._cache, self._plan, tasks, policy=policy)
        async with starting as endpoint:
            self._attach(endpoint, tasks)
        self.twin = twin

    def _attach(self, endpoint: Endpoint, tasks: asyncio.TaskGroup) -> None:
        """Register the bridge's handlers, and start its direct links."""
        self._endpoint = endpoint
        endpoint.on_request(PREFIX, self._handle_request)
        self._admission.use_guests(endpoint.gate.guests)
        direct = None
        if self._socket is not None:
            direct = TwinLinks(
                self._socket, endpoint, self._cache, tasks, ADDRESSES, self._request_via_relay, self._may_know
            )
            self.links = direct.links
            self.paths = Paths(self.links, self._request_if_online, lambda: self.has_relay, author_search.AUTHOR, tasks)
            self.links.on_request(PREFIX, self._admission.guarded(self._answer))
            tasks.create_task(direct.run())

        def regrouped(twins: Container[int]) -> None:
            endpoint.gate.outsiders.review()
            if direct is not None:
                direct.close_if(lambda peer: peer in twins and self._admission.excludes(peer))

        self._admission.on_regrouped = regrouped

    async def close(self) -> None:
        """End the lookup of this bridge's twin, and finish the writes of cached records."""
        if self._own_lookup is not None:
            await end_tasks([self._own_lookup])
        await self._stored.by_id.close()

    async def _find_own_twin(self, tasks: asyncio.TaskGroup) -> Twin:
        """Return this bridge's twin from the registry or, if that does not respond in time, from an earlier run."""
        cached = recall_own_twin(self._registry, self._identity, await self._stored.of_key(self._identity.account))
        # Not in `tasks`, so that a rejection reaches the caller of `connect` instead of cancelling it.
        self._own_lookup = asyncio.create_task(self._own_twin(), name="own record")
        twin = await found_or_cached(self._own_lookup, cached, KNOWN_TIMEOUT_S)
        if not self._own_lookup.done():
            text = "the registry has not returned our twin: continuing with our cached record"
            event(_LOG, logging.WARNING, text, twin=twin.id)
            tasks.create_task(self._confirm(twin, self._own_lookup))
        return twin

    async def _confirm(self, cached: Twin, lookup: asyncio.Task[Twin]) -> None:
        if (twin := await lookup).id != cached.id:
            raise OtherError(f"the registry now knows this bridge as twin {twin.id}, not {cached.id}: restart it")

    async def _own_twin(self) -> Twin:
        """Register or look up this bridge's twin, retrying until the registry returns it."""
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        register = self._settings.register
        while True:
            try:
                twin = await request_own_twin(self._registry, self._identity, self._plan, register=register)
                await self._stored.keep(self._identity.account, twin)
                if twin is not None:
                    return twin
                self._lookup_error = "the registry knows no twin with this identity: run its gateway once"
                event(_LOG, logging.WARNING, self._lookup_error)
            except RegistryUnavailable as error:
                self._lookup_error = str(error)
                event(_LOG, logging.WARNING, "waiting for the registry of twins", reason=str(error))
            await asyncio.sleep(backoff.next_s())

    @property
    def has_relay(self) -> bool:
        """Whether at least one relay is connected."""
        return self._endpoint is not None and self._endpoint.pool.anyone_connected.is_set()

    @property
    def relay_error(self) -> str:
        """Why no relay is connected; empty if one is, or if no attempt has failed yet."""
        if self._endpoint is None:
            return self._lookup_error
        links = () if self.has_relay else self._endpoint.pool.status()
        return "; ".join(f"{link.url}: {link.last_error[1]}" for link in links if link.last_error)

    @property
    def owes_responses(self) -> bool:
        """Whether a connected relay still lacks the response to an acknowledged request."""
        return self.has_relay and bool(self._running_requests or self._unsent_bytes())

    def guest_problems(self) -> list[tuple[str, str]]:
        """Return a text and advice for each recently rejected request of a partner's site (a guest)."""
        return [] if self._endpoint is None else self._endpoint.gate.guests.problems()

    async def keep_pinned(self, ids: ConfiguredIds) -> None:
        """Pin the twins that the settings name by id, until cancelled."""
        await ids.run(self._cache, metered=self._settings.metered)

    async def new_holders(self) -> list[tuple[str, str]]:
        """Return a text and advice for each partner's site name in the rules whose holder has not been accepted."""
        if (pins := self._registry.name_pins()) is not None:
            await self._names.review_rules(pins, self._settings.rules.live.full_names())
        data = shlex.quote(str(self._settings.data.absolute()))
        return self._names.problems("" if self._settings.redis else f" --data {data}")

    async def peers_of(self, author: bytes) -> tuple[int, ...]:
        """Return, as a 1-tuple, the id of the twin whose account key is `author`, or raise `UnknownAccount`."""
        try:
            twin = await self._cache.get_by_account(author)
        except RegistryUnavailable as error:
            if isinstance(error, TwinChanged) or (twin := await self._stored.of_key(author)) is None:
                raise
        else:
            await self._stored.keep(author, twin)
        if twin is None:
            raise UnknownAccount(f"the registry knows no twin with the key {author.hex()}")
        return (twin.id,)

    async def search(self, author: bytes) -> int:
        """Return the id of the twin whose bridge signs with the public key `author`.

        The registered twins are asked to prove that they hold that key. After a failed search, the next search is
        delayed in proportion to the number of twins asked.
        """
        clock = asyncio.get_running_loop().time
        if clock() >= self._search_again_s.get(author, 0):
            twins = await self._cache.listed(0, author_search.TWINS_MAX)
            if (found := await author_search.search(author, twins, self._request_proof)) is not None:
                return found
            self._search_again_s[author] = clock() + SEARCH_PAUSE_S_PER_TWIN * len(twins)
        raise OtherError(f"no bridge that is online has the author key {author.hex()}: start it, or add `twin = N`")

    async def _request_proof(self, twin: int) -> bytes:
        return await self._request_if_online(twin, author_search.AUTHOR, author_search.PROVE, author_search.TIMEOUT_S)

    async def _request_if_online(self, twin: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request through relays that fails at once if the twin's bridge is not connected to them."""
        assert self._endpoint is not None
        request = self._endpoint.ask(twin, command, payload, timeout_s=timeout_s, session=SESSION, tags=FAIL_FAST)
        return (await request).payload

    async def is_revoked(self, peer: int, key: bytes) -> bool:
        """Return whether the registry shows that `key` is no longer a signing key of the twin `peer`.

        Return false if the registry is unavailable.
        """
        try:
            twin = await self._cache.get(peer)
        except RegistryUnavailable:
            return False
        return twin is None or key not in twin.signers(int(time.time()))

    # --- outgoing requests --------------------------------------------------------------------------------------------

    async def ask(self, peer: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request over a direct link or through relays, whichever is faster, and return the response."""
        if exclusion := self._cache.exclusions.check(peer):
            raise exclusion.error()
        clock = asyncio.get_running_loop().time
        until_s = clock() + timeout_s
        if self.paths is not None:
            try:
                return await self.paths.ask(peer, command, payload, timeout_s, is_ordered=command != BYTES)
            except NoDirectLink:
                pass  # fall back to relays; the status shows why
        return await self._request_via_relay(peer, command, payload, max(1.0, until_s - clock()))

    async def ask_signed(self, peer: int, command: str, timeout_s: float) -> tuple[bytes, bytes]:
        """Send a request without payload through relays; return the response and the key that signed it.

        Direct links are not used, because their responses do not reveal that key.
        """
        assert self._endpoint is not None
        response = await self._endpoint.ask(peer, command, timeout_s=timeout_s, session=SESSION)
        if response.sender is None:
            raise OtherError(f"the response to {command} is not signed by twin {peer}")
        signer = response.sender.account if response.epoch is None else response.epoch.head.sender.signer
        return response.payload, signer

    async def _request_via_relay(self, twin: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        assert self._endpoint is not None
        clock = asyncio.get_running_loop().time
        began_s = clock()
        try:
            return (await self._endpoint.ask(twin, command, payload, timeout_s=timeout_s, session=SESSION)).payload
        except ErrorAnswer as error:
            if has_expired_unread(error, clock() - began_s, timeout_s):
                raise ExpiredUnread(twin) from None
            raise

    # --- incoming requests --------------------------------------------------------------------------------------------

    def _admit(self, request: Arrival) -> None:
        """Raise an error if a request that came through a relay breaks the access rules or the request limits.

        This also applies to built-in commands such as `rmb.version`. Requests from the bridge's own twin are exempt.
        """
        if self.twin is None or request.source.twin != self.twin.id:
            self._admission.check(request.source.twin, request.envelope.request.command, request.size_bytes)

    def _unsent_bytes(self) -> int:
        return 0 if self._endpoint is None else self._endpoint.unsent_response_bytes

    async def _handle_request(self, arrival: Arrival) -> Answer:
        """Acknowledge a bridge's request that came through a relay, then execute it and return the response.

        It is acknowledged first because it may be a long poll, and callers retry on their own.
        """
        arrival.settle()
        UNSENT_BYTES.set(self._unsent_bytes)
        twin = arrival.source.twin
        command = arrival.envelope.request.command
        self._running_requests += 1
        try:
            with self._admission.held(twin, arrival.size_bytes):
                return Answer(await self._answer(twin, command, arrival.payload))
        finally:
            self._running_requests -= 1
