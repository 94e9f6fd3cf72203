"""Startup of the components that decide who may connect: the network, the admission and the registry."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, NamedTuple

from aiohttp import web

from relay.monitoring.metrics import Metrics
from relay.registry.enforcement import Enforcement
from relay.registry.opening import copies_registry, open_lookup
from relay.registry.provisional import ProvisionalSignIn
from relay.settings.config import RelayConfig
from relay.signin.admission import AdmissionRule
from relay.signin.invitations import Invitations
from relay.signin.membership import AdmissionControl
from relay.store.client import Store
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.lookup import RefreshingLookup
from rmb_peer.runtime.tasks import end_tasks

if TYPE_CHECKING:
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

    def run(self, *works: Coroutine[Any, Any, None]) -> None:
        """Start tasks that end at this place in the order of the shutdown."""
        self.stack.push_async_callback(end_tasks, [self.tasks.create_task(work) for work in works])

    def in_network(self, network: "NetworkRelay") -> "Startup":
        """Add the relay's former names. It signs with its name in the directory, by which the others know its key."""
        listed = network.peers.listed
        return replace(self, domains=self.domains | {listed.name, *listed.aliases}, own_name=listed.name)


class SignIn(NamedTuple):
    """The components that decide who may connect. `provisional` is set for a hosted registry without a network."""

    invitations: Invitations
    membership: AdmissionControl
    lookup: RefreshingLookup
    provisional: ProvisionalSignIn | None
    enforcement: Enforcement


async def start_sign_in(
    up: Startup,
    config: RelayConfig,
    admission: AdmissionRule,
    invitations: Invitations,
    network: "NetworkRelay | None",
    *,
    lookup: RefreshingLookup | None,
    metrics: Metrics,
    connect: Callable[[], Store],
) -> SignIn:
    """Start the admission, and open the registry unless `lookup` replaces it. `connect` creates a Redis client."""
    membership = AdmissionControl(admission, invitations, up.client) if network is None else network.members
    await membership.sync()
    up.run(membership.run())
    provisional: list[ProvisionalSignIn] = []
    if network is not None:
        network.add_routes(up.app)  # before the registry's route for unknown paths
    lookup = lookup or await open_lookup(
        up.stack,
        up.tasks,
        config,
        app=up.app,
        domains=up.domains,
        metrics=metrics,
        connect=connect,
        membership=membership,
        on_hosted=provisional.append,
        network=network,
    )
    hosted = next(iter(provisional), None)
    enforcement = Enforcement(admission, up.client, hosted.exclusions if hosted else None)
    if isinstance(lookup, CachedRegistry) and copies_registry(config):
        enforcement.follow(lookup.exclusions)
    if network is not None:
        network.on_exclusion(lambda twin: enforcement.on_change(twin))
        network.start(up.run)
    await enforcement.sync()
    return SignIn(invitations, membership, lookup, hosted, enforcement)
