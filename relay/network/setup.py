"""Wires a named network into a relay process. Only a relay that is in a network imports this module."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING

from aiohttp import web

from relay.directory.application import ALIASES_MAX, names_of
from relay.directory.border import Border, BorderLookup
from relay.directory.identity import read_network
from relay.directory.live import LiveDirectory
from relay.directory.successors import SuccessorLookup
from relay.federation.identity import RelayIdentity
from relay.mailboxes.expiry import Expiry
from relay.monitoring.metrics import Metrics
from relay.network.announcer import Announcer
from relay.network.directory_routes import ServedNetwork
from relay.network.foreign_entries import report_foreign
from relay.network.founding import found_network
from relay.network.invitations import NetworkInvitations
from relay.network.members import Excluded, Members
from relay.network.monitor import NetworkMonitor
from relay.network.naming_migration import announce_past_namings
from relay.network.partners.guest_routes import Guests
from relay.network.partners.service import PartnerLinks
from relay.network.peers.client import RelaySigner
from relay.network.peers.joining import join_network
from relay.network.peers.own_entry import without_domain
from relay.network.peers.rivals import Process
from relay.network.peers.service import Peers
from relay.network.returned_grants import ReturnedGrants
from relay.network.returns import Returns
from relay.network.writes import NetworkWrites
from relay.registry.interfaces import Routes
from relay.registry.rates import RegistryRates
from relay.registry.store import RegistryStore
from relay.settings.config import REGISTRY_PX, RelayConfig
from relay.signin.admission import AdmissionRule
from relay.signin.invitations import Invitations, RelayDescription
from relay.start_failed import StartFailed
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Relay, Removal, Retirement, Suspension, fact_of
from rmb_peer.protocol.directory.relay_entries import referral
from rmb_peer.protocol.names import normalize_relay
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import RefreshingLookup

if TYPE_CHECKING:
    from relay.network.replicated.registry import NetworkRegistry


class NetworkRelay:
    """This process's part in a network.

    Attributes:
        own: what the directory should say about this relay, apart from its former names.
        peers: the dealings with the other relays.
        links: the dealings with partner networks; `links.records` looks up their sites.
        served: what the registry's routes serve of the network; set with `registry`.
        shared: the registry of a px member, which is opened with the network.
        registry: the twin records; set when the registry has opened.
        border: what may cross to and from partner networks; set by `open_network`.
        grants: set by `open_network`.
        monitor: set by `start_monitor`.
    """

    def __init__(
        self,
        live: LiveDirectory,
        members: Members,
        own: Relay,
        peers: Peers,
        shared: "NetworkRegistry | None",
        links: PartnerLinks,
    ) -> None:
        """Collect the components; see `open_network`."""
        self.live = live
        self.announcer = Announcer(live.store)
        self.members = members
        self.own = own
        self.peers = peers
        self.links = links
        self.served: ServedNetwork
        self.shared = shared
        self.registry: RegistryStore
        self.border: Border
        self.grants: ReturnedGrants
        self.monitor: NetworkMonitor

    def use_registry(self, registry: RegistryStore, metrics: Metrics) -> None:
        """Connect the relay's registry, which the directory changes."""
        self.registry = registry
        self.links.use_registry(registry)
        guests = Guests(self.live.directory, self.links.records)
        live = self.live
        self.served = ServedNetwork(
            live.store, live.network.key, metrics, guests, live.learn, live.on_reset, invited=self.members.rates.take
        )
        registry.exclusions.network = self.live.network.name
        self.live.on_stored.append(registry.stir)

    def referral(self) -> Sequence[Entry]:
        """Return the entries with which this relay refers to its successors, if it is retired."""
        return referral(self.live.directory, self.own.key)

    def is_relay(self, key: bytes) -> bool:
        """Return whether a relay of the network has this key."""
        return key in self.live.directory.relays

    def write_routes(self, store: RegistryStore, names: Collection[str], limits: RegistryRates) -> Routes:
        """Return the handlers that replace the registry's own for claims, records and names."""
        writes = NetworkWrites(self, store, names, limits)
        return {
            "/twins": {"POST": writes.claim},
            "/twins/{id}": {"PUT": writes.store},
            "/twins/{id}/name": {"PUT": writes.store_name},
        }

    def add_routes(self, app: web.Application) -> None:
        """Serve the routes for the other relays and for partners."""
        self.peers.add_routes(app)
        self.links.add_routes(app, lambda: {*names_of(self.own), *names_of(self.peers.listed)})

    def start(self, run: Callable[..., None]) -> None:
        """Pass the network's long-lived coroutines to `run`, once the registry has opened."""
        run(self.live.run(), self.peers.run(), self.links.run(), Returns(self.live).run(), self.border.sent.run())
        run(self.announcer.run(), announce_past_namings(self.live), self.grants.withdraw_resubmitted())

    def start_monitor(
        self, redis: Store, run: Callable[..., None], metrics: Metrics, now_s: Callable[[], float]
    ) -> None:
        """Start recording the contacts of sites and the network's metrics."""
        self.monitor = monitor = NetworkMonitor(self.live, redis, now_s)
        metrics.network = lambda: monitor.gauges
        metrics.partners = lambda: monitor.partner_families(self.border.rejected)
        run(monitor.run(), monitor.contacts.run(), monitor.fleet.run(), monitor.store_throttling(self.border))

    def expiry(self, retain_age_s: int, earlier_ms: int) -> Expiry:
        """Return the rule for mailboxes that also drops what is from an excluded site, or for a removed one."""
        excluded = Excluded(self.live.directory)
        removed = self.live.directory.removed
        return Expiry(retain_age_s, earlier_ms, excluded=excluded, removed=removed)

    def routes(self, lookup: RefreshingLookup) -> RefreshingLookup:
        """Return the lookup for routing, which also finds the sites of partners."""
        return BorderLookup(SuccessorLookup(lookup, self.live), self.border)

    def well_known(self) -> dict[str, dict[str, str]]:
        """Return the fields that a network adds to `/.well-known/rmb`."""
        return {"network": {"name": self.live.network.name, "key": self.live.network.key.hex()}}

    def relay_names(self) -> Iterator[str]:
        """Yield the names of all relays of the network. A claim that one of them passes on is made out to it."""
        for relay in self.live.directory.relays.values():
            yield from (relay.name, *relay.aliases)

    def on_retirement(self, call: Callable[[], None]) -> None:
        """Call `call` when this relay is removed from the network."""
        place = Retirement(self.own.key).place
        self.live.listeners.append(lambda entries: call() if any(one.place == place for one in entries) else None)

    def on_new_key(self, call: Callable[[], None]) -> None:
        """Call `call` when the directory becomes void, and when it is replaced. A process may see only the latter."""
        self.live.on_later.append(call)
        self.live.on_reset.append(call)

    def on_exclusion(self, call: Callable[[int], None]) -> None:
        """Call `call` with each site that is removed, suspended or resumed from now on."""
        self._on_site(call, Removal, Suspension)

    def on_removal(self, call: Callable[[int], None]) -> None:
        """Call `call` with each site that is removed from now on."""
        self._on_site(call, Removal)

    def _on_site(self, call: Callable[[int], None], *kinds: type[Removal | Suspension]) -> None:
        def tell(entries: Sequence[Entry]) -> None:
            for fact in map(fact_of, entries):
                if isinstance(fact, kinds):
                    call(fact.twin_id)

        self.live.listeners.append(tell)


async def open_network(
    config: RelayConfig,
    redis: Store,
    rule: AdmissionRule,
    invitations: Invitations,
    about: RelayDescription,
    identity: RelayIdentity,
    metrics: Metrics,
    stack: AsyncExitStack,
    tasks: asyncio.TaskGroup,
    process: Process,
    restore_keys: Callable[[], Awaitable[None]],
) -> NetworkRelay:
    """Create, adopt or reopen the relay's network, before the registry opens. `stack` and `tasks` own a px member.

    Raises:
        StartFailed: the settings contradict the stored network, or Redis is unavailable.
    """
    own = Relay(identity.public_key, about.url, about.tls_pin)
    own = own._replace(
        aliases=tuple(sorted({normalize_relay(name) for name in config.domains} - {own.name}))[:ALIASES_MAX]
    )
    shared = None

    def count_foreign(entries: int) -> None:
        metrics.directory_foreign += entries

    async def found(name: str | None, shared: "NetworkRegistry | None") -> None:
        await found_network(name, redis, rule.now, invitations, own.key, shared=shared, relay_name=own.name)

    try:
        if config.registry.startswith(REGISTRY_PX):
            from relay.network.replicated.start import open_shared

            shared = await open_shared(stack, tasks, config, redis, metrics, found)
        else:
            await _check_not_shared(redis)
            await found(config.network.name, None)
        if config.network.join is not None:
            await join_network(redis, config.network.join, identity, own, has_domain=bool(config.domains))
        if (network := await read_network(redis)) is None:
            raise StartFailed("the network has disappeared from Redis: start the relay again")
        own = own._replace(has_key=network.seed is not None)
        live = LiveDirectory(
            redis, network, own.key, restore_keys=restore_keys, shared=None if shared is None else shared.directory
        )
        grants = ReturnedGrants(redis, live)
        live.store.before_receive.append(grants.withdraw)
        live.store.after_receive.append(partial(report_foreign, redis, live, count_foreign))
        await live.sync()
        await grants.withdraw_restored()
        if not config.domains:
            own = without_domain(live, own)
        await (peers := Peers(redis, live, identity, own, process)).start()
    except RegistryUnavailable as error:
        raise StartFailed(f"cannot open the network: {error.detail}") from error
    invitations = NetworkInvitations(redis, live.writer)
    with suppress(RegistryUnavailable):  # the first use of an invitation tries again
        await invitations.migrate()
    members = Members(rule, invitations, redis, live, may_be_open=config.network.is_given)
    relay = NetworkRelay(live, members, own, peers, shared, PartnerLinks(redis, live, RelaySigner(identity)))
    relay.border = Border(live, peers.relays, redis, config.inbound.partner_per_s)
    relay.grants = grants
    return relay


async def _check_not_shared(redis: Store) -> None:
    if await answer_of(redis.exists(keys.AGREED_POSITION)):
        raise StartFailed("this Redis holds a replicated registry: start with --registry px:CONFIG.json")
