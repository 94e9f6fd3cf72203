"""Startup of the components that decide who may connect: the network, the admission and the registry.

Each source of membership has one function here, and all return a `SignIn`. The rest of the startup uses only that.
"""

import asyncio
from collections.abc import Callable, Container, Coroutine, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from aiohttp import web

from relay.mailboxes.expiry import Expiry
from relay.monitoring.metrics import Metrics
from relay.own_keys import OwnKeys
from relay.registry.enforcement import Enforcement
from relay.registry.opening import copies_registry, hosts_registry, open_lookup, open_network_lookup
from relay.registry.provisional import ProvisionalSignIn
from relay.settings.config import RelayConfig
from relay.signin.admission import AdmissionRule
from relay.signin.invitations import Invitations
from relay.signin.membership import AdmissionControl
from relay.start_failed import NameInUse
from relay.store.client import Store
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.lookup import RefreshingLookup
from rmb_peer.runtime.concurrency.tasks import end_tasks

if TYPE_CHECKING:
    from relay.connections.connection import WebSocketConnection
    from relay.directory.border import Border
    from relay.directory.contacts import ContactBook
    from relay.directory.relays import NetworkRelays
    from relay.http.status_source import NetworkStatusSource
    from relay.network.setup import NetworkRelay


@dataclass(frozen=True, slots=True)
class Startup:
    """What every step of the startup uses. `stack` closes the components, and `tasks` owns their tasks."""

    stack: AsyncExitStack
    tasks: asyncio.TaskGroup
    app: web.Application
    domains: frozenset[str]
    own_name: str
    store_url: str
    client: Store
    process: str

    def run(self, *works: Coroutine[Any, Any, None]) -> None:
        """Start tasks that end at this place in the order of the shutdown."""
        self.stack.push_async_callback(end_tasks, [self.tasks.create_task(work) for work in works])


def _never_calls(listener: Callable[..., None]) -> None:
    """Subscribe to an event that this source of membership does not have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SignIn:
    """What a source of membership gives the relay. The defaults are those of a relay without a network.

    Attributes:
        domains: all names of this relay.
        own_name: the name with which it signs.
        lookup: finds the twins that may sign in.
        routes: finds the destinations of envelopes, which include the sites of partners.
        enforcement: follows this relay's own suspensions.
        excluded: the twins that are rejected at whichever relay they are. Its contents change.
        on_exclusion: adds a listener for the changes of `excluded` that `enforcement` does not report.
        on_removal: adds a listener for twins whose mail is to be dropped.
        on_retirement: adds a listener for this relay's removal from its network.
        on_new_key: adds a listener for the replacement of the network's signing key.
        provisional: set for a hosted registry without a network.
        expiry: creates the rule for mailboxes, from the positional arguments of `Expiry`.
        well_known: further fields of `/.well-known/rmb`.
        network: only for `RelayApp.network`.
    """

    domains: frozenset[str]
    own_name: str
    membership: AdmissionControl
    lookup: RefreshingLookup
    routes: RefreshingLookup
    enforcement: Enforcement
    excluded: Container[int | None]
    on_exclusion: Callable[[Callable[[int], None]], None] = _never_calls
    on_removal: Callable[[Callable[[int], None]], None] = _never_calls
    on_retirement: Callable[[Callable[[], None]], None] = _never_calls
    on_new_key: Callable[[Callable[[], None]], None] = _never_calls
    is_retired: Callable[[], bool] = lambda: False
    is_displaced: Callable[[], bool] = lambda: False
    provisional: ProvisionalSignIn | None = None
    expiry: Callable[[int, int], Expiry] = Expiry
    well_known: Mapping[str, Any] | None = None
    border: "Border | None" = None
    relays: "NetworkRelays | None" = None
    contacts: "ContactBook | None" = None
    status: "NetworkStatusSource | None" = None
    on_pong: "Callable[[WebSocketConnection, bytes], None] | None" = None
    network: "NetworkRelay | None" = None

    @property
    def cache(self) -> CachedRegistry | None:
        """`lookup`, if it reports changed records."""
        return self.lookup if isinstance(self.lookup, CachedRegistry) else None


@dataclass(frozen=True, slots=True)
class SignInSetup:
    """Starts the relay's source of membership. `lookup` replaces the registry, and `connect` creates a Redis client."""

    up: Startup
    config: RelayConfig
    rule: AdmissionRule
    invitations: Invitations
    keys: OwnKeys
    lookup: RefreshingLookup | None
    metrics: Metrics
    connect: Callable[[], Store]
    now_s: Callable[[], float]

    async def start(self, *, in_network: bool) -> SignIn:
        """Choose the source, start it, and make the rule reject the twins that it excludes."""
        if in_network:
            sign_in = await self._network()
        elif copies_registry(self.config):
            sign_in = await self._copy()
        elif self.lookup is None and hosts_registry(self.config):
            sign_in = await self._hosted()
        else:
            sign_in = await self._external()
        self.rule.excluded = sign_in.excluded
        await sign_in.enforcement.sync(lambda twin: None)  # no twin is connected yet
        return sign_in

    async def _hosted(self) -> SignIn:
        """Start this relay's own registry, which excludes the twins whose suspension it publishes."""
        opened: list[ProvisionalSignIn] = []
        membership, lookup = await self._open_registry(opened.append)
        [provisional] = opened
        enforcement = Enforcement(self.rule, self.up.client, provisional.exclusions)
        sign_in = self._without_network(membership, lookup, enforcement)
        return replace(sign_in, excluded=enforcement.published, provisional=provisional)

    async def _copy(self) -> SignIn:
        """Start the copy of another relay's registry, whose operator excludes twins."""
        sign_in = await self._external()
        if not isinstance(sign_in.lookup, CachedRegistry):
            return sign_in
        exclusions = sign_in.lookup.exclusions
        return replace(sign_in, excluded=exclusions.current, on_exclusion=exclusions.listeners.append)

    async def _external(self) -> SignIn:
        """Start a source that excludes no twin: a file, tfchain, no registry, or the given lookup."""
        membership, lookup = await self._open_registry()
        return self._without_network(membership, lookup, Enforcement(self.rule, self.up.client, None))

    async def _network(self) -> SignIn:
        """Start a named network, whose directory lists the members and excludes sites."""
        from relay.network.peers.rivals import Process
        from relay.network.setup import open_network

        up = self.up
        config = self.config
        keys = self.keys
        metrics = self.metrics
        try:
            process = Process(up.process, int(self.now_s() * 1000))
            network = await open_network(
                config,
                up.client,
                self.rule,
                self.invitations,
                keys.about,
                keys.identity,
                metrics,
                up.stack,
                up.tasks,
                process,
                partial(keys.restore, self.invitations),
            )
        except NameInUse:
            await keys.describe_for_repair(self.invitations)
            raise
        keys.live = network.live
        network.start_monitor(up.client, up.run, metrics, self.now_s)
        listed = network.peers.listed  # the other relays know this one's key by its name in the directory
        domains = up.domains | {listed.name, *listed.aliases}
        await self._start_admission(network.members)
        network.add_routes(up.app)  # before the registry's route for unknown paths
        lookup = (
            self.lookup
            if self.lookup is not None
            else await open_network_lookup(
                up.stack,
                up.tasks,
                config,
                app=up.app,
                domains=domains,
                metrics=metrics,
                redis=self.connect(),
                membership=network.members,
                network=network,
            )
        )
        if isinstance(lookup, CachedRegistry):
            network.live.on_reset.append(lookup.expire_all)
        network.start(up.run)
        return SignIn(
            domains=domains,
            own_name=listed.name,
            membership=network.members,
            lookup=lookup,
            routes=network.routes(lookup),
            enforcement=Enforcement(self.rule, up.client, None),
            excluded=network.members.excluded,
            on_exclusion=network.on_exclusion,
            on_removal=network.on_removal,
            on_retirement=network.on_retirement,
            on_new_key=network.on_new_key,
            is_retired=network.live.is_retired,
            is_displaced=lambda: network.monitor.is_displaced,
            expiry=network.expiry,
            well_known={**network.well_known(), "process": process._asdict()},
            border=network.border,
            relays=network.peers.relays,
            contacts=network.monitor.contacts,
            status=network.monitor,
            on_pong=network.announcer.on_pong,
            network=network,
        )

    async def _start_admission(self, membership: AdmissionControl) -> None:
        await membership.sync()
        self.up.run(membership.run())

    async def _open_registry(
        self, on_hosted: Callable[[ProvisionalSignIn], None] = lambda provisional: None
    ) -> tuple[AdmissionControl, RefreshingLookup]:
        up = self.up
        await self._start_admission(membership := AdmissionControl(self.rule, self.invitations, up.client))
        return membership, self.lookup if self.lookup is not None else await open_lookup(
            up.stack,
            up.tasks,
            self.config,
            app=up.app,
            domains=up.domains,
            metrics=self.metrics,
            connect=self.connect,
            membership=membership,
            on_hosted=on_hosted,
        )

    def _without_network(
        self, membership: AdmissionControl, lookup: RefreshingLookup, enforcement: Enforcement
    ) -> SignIn:
        return SignIn(
            domains=self.up.domains,
            own_name=self.up.own_name,
            membership=membership,
            lookup=lookup,
            routes=lookup,
            enforcement=enforcement,
            excluded=(),
        )
