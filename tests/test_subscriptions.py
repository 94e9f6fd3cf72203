"""Each listener subscribes to its sources. A subscription is a statement, so mypy does not miss a deleted one.

These tests check only that the connection is made. What a listener then does is tested with its feature.
"""

import asyncio
import inspect
import sys
from collections import Counter
from unittest.mock import AsyncMock, MagicMock

import pytest

from relay.app import RelayApp
from relay.commands import run as relay_run
from relay.directory.border import Border
from relay.directory.relays import NetworkRelays
from relay.directory.successors import SuccessorLookup
from relay.federation.outbound.mailbox_migration import MailboxMigrator
from relay.federation.outbound.partner_transport import PartnerTransport
from relay.federation.outbound.sender_pool import SenderPool
from relay.federation.outbound.session_search import SessionSearch
from relay.http.server import PublicServer
from relay.limit_reload import reload_limits
from relay.network.directory_routes import DirectoryRoutes
from relay.network.naming_migration import announce_past_namings
from relay.network.partners.exports import ExportKeeper
from relay.network.partners.pages import ExtractPages
from relay.network.partners.routes import PartnerRoutes
from relay.network.partners.service import PartnerLinks
from relay.network.peers.service import Peers
from relay.network.returns import Returns
from relay.network.setup import NetworkRelay
from relay.registry.api import add_registry_routes
from relay.registry.mirror.serving import MirroredRegistry
from relay.registry.opening import open_network_lookup
from relay.signin.revocations import Revocations
from relay.signin_setup import SignInSetup
from relay.store.cluster import Cluster
from rmb_peer.bridges.app import BridgeProcess
from rmb_peer.bridges.nats.connection import NatsConnection, NatsDenied
from rmb_peer.bridges.nats.durable import Durable as DurableConsumer
from rmb_peer.bridges.nats.pulls import Pulls
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.objects.buckets import BucketManager
from rmb_peer.bridges.s3.store import S3Store
from rmb_peer.bridges.transports.relay_transport import RelayBridgeTransport
from rmb_peer.commands import topic as topic_command
from rmb_peer.connections.switch import Switch
from rmb_peer.direct.links import Links
from rmb_peer.direct.twin_links import TwinLinks
from rmb_peer.durable.ending.key_search import QueuedKeys
from rmb_peer.durable.files.sweeping import FileSweeper
from rmb_peer.durable.parts import Durable
from rmb_peer.durable.sending.fetching import Fetcher
from rmb_peer.durable.sending.sender import Sender
from rmb_peer.endpoint import directory_watch
from rmb_peer.endpoint.directory_hold import DirectoryHold
from rmb_peer.endpoint.directory_watch import DirectoryWatch
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.gate import Gate
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.relay_follower import RelayFollower
from rmb_peer.endpoint.sealing.prekey_store import PrekeyStore
from rmb_peer.gateway import message_path
from rmb_peer.gateway.cancellation.forgotten_cancellations import ForgottenCancellations
from rmb_peer.gateway.configuration.live_rules import LiveRules
from rmb_peer.gateway.configuration.name_refresher import NameRefresher
from rmb_peer.gateway.failover import standby
from rmb_peer.gateway.features.denied_schedules import DeniedSchedules
from rmb_peer.gateway.features.departed_sites import DepartedSites
from rmb_peer.gateway.features.returned_sites import ReturnedSites
from rmb_peer.gateway.identity.name_mirror import NameMirror
from rmb_peer.gateway.identity.own_record import OwnRecord, OwnStanding
from rmb_peer.gateway.receiving.inbound import Inbound
from rmb_peer.gateway.receiving.waiting_requests import WaitingRequests
from rmb_peer.gateway.sending.deadlines import Deadlines
from rmb_peer.gossip.direct_route import DirectRoute
from rmb_peer.gossip.envelopes import RelayRoute
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.gossip.topics import Topics
from rmb_peer.monitoring.status_page.routes import StatusPage
from rmb_peer.protocol.address import Address
from rmb_peer.queues.leasing import lease_events
from rmb_peer.registry import discovered
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.configured_ids import ConfiguredIds
from rmb_peer.registry.hosts import RegistryHosts
from rmb_peer.registry.live_groups import LiveGroups
from rmb_peer.registry.network.registry import NetworkRegistry
from rmb_peer.registry.opening import open_registry
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.registry.sender_names import SenderLookup
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.registry.tfchain.registry import TfchainRegistry
from rmb_peer.sdk import background_loop, forks
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.direct import DirectClient
from rmb_peer.sdk.sync import SyncClient
from rmb_peer.store.routed import RoutedClient
from rmb_peer.streaming.streams import Streams
from rmb_peer.transport import relay_check
from rmb_peer.transport.keepalive import KeepaliveDriver
from rmb_peer.transport.rmb1 import Rmb1
from rmb_peer.transport.rmb2 import Rmb2

SOURCES = {
    announce_past_namings: ["live.listeners"],
    Border: ["live.listeners"],
    BridgeProcess: ["settings.rules.live.on_change"],
    BucketManager.apply: ["self._store.use_login"],
    CachedRegistry: ["inner.network().void_listeners", "inner.on_contradiction", "Exclusions().listeners"],
    CachedRegistry.follow: ["self.network().gap_listeners", "self.network().guests.listeners"],
    CachedRegistry.on_return: ["self._inner.on_return"],
    ConfiguredIds.run: ["cache.listeners", "cache.record_listeners"],
    Deadlines: ["guests.listeners"],
    DeniedSchedules: ["gate.watch"],
    DepartedSites: ["endpoint.gate.watch", "queues.rollbacks.listeners", "registry.network().void_listeners"],
    DirectClient._attach: [
        "endpoint.guests.listeners",
        "endpoint.on_request",
        "endpoint.on_request",
        "endpoint.on_answer",
    ],
    directory_watch._Link: ["socket.pong_listeners"],
    DirectRoute.run: ["self.links.on_request"],
    DirectoryHold: ["pool.link_listeners", "view.listeners"],
    DirectoryRoutes: ["network.on_reset"],
    DirectoryWatch: ["view.listeners", "pool.link_listeners"],
    Durable: [
        "queue.on_added",
        "endpoint.gate.watch",
        "endpoint.gate.watch",
        "readdressing.names.changes.listeners",
        "endpoint.gate.owes_report",
        "rollbacks.listeners",
        "endpoint.on_request",
    ],
    Endpoint: [
        "registry.exclusions.listeners",
        "registry.exclusions.listeners",
        "registry.network().guests.listeners",
        "registry.network().void_listeners",
    ],
    Endpoint.on_denied: ["self._replies.denial_listeners"],
    ExportKeeper: ["live.listeners", "live.on_reset"],
    ExtractPages: ["live.listeners"],
    Fetcher: ["shared.on_delivered", "gate.watch", "gate.owes_report"],
    FileSweeper: ["folder.on_recorded", "rollbacks.listeners"],
    ForgottenCancellations: ["rollbacks.listeners"],
    Gate: ["exclusions.listeners", "guests.watch"],
    Gate.watch: ["self.exclusions.listeners", "self.guests.watch", "self._rule_listeners"],
    Guests.watch: ["self._view.guests.listeners"],
    Inbound: ["endpoint.on_request", "endpoint.on_answer", "endpoint.on_unverified"],
    KeepaliveDriver: ["socket.pong_listeners"],
    LargeData: ["endpoint.on_request"],
    Links.on_request: ["self._answering.on_request"],
    LiveGroups.accept_by: ["changes.on_accept"],
    LiveGroups.attach: ["view.listeners"],
    LiveRules: ["LiveGroups().on_change", "reloads.on_changes", "reloads.on_changes"],
    LiveRules._apply_names: ["self.topics.use_peers"],
    LiveRules._close_topics: ["self._reloads.on_reload"],
    LiveRules._regrouped: ["self.topics.use_peers"],
    MailboxMigrator: ["cache.listeners"],
    NameMirror: ["rollbacks.listeners"],
    NameRefresher.run: ["names.guest_listeners.add", "names.changes.listeners"],
    NetworkRegistry: ["NetworkView().listeners"],
    NetworkRelay._on_site: ["self.live.listeners"],
    NetworkRelay.on_new_key: ["self.live.on_later", "self.live.on_reset"],
    NetworkRelay.on_retirement: ["self.live.listeners"],
    NetworkRelay.use_registry: ["self.links.use_registry", "self.live.on_stored"],
    NetworkRelays: ["live.listeners"],
    open_network_lookup: ["network.use_registry"],
    OwnRecord: ["registry.on_return"],
    OwnStanding: ["exclusions.listeners"],
    PartnerLinks: ["live.listeners", "live.listeners", "live.listeners", "live.on_reset"],
    PartnerRoutes: ["importer.live.on_reset"],
    PartnerRoutes.add_to: ["app.on_shutdown"],
    Peers: ["live.listeners", "live.listeners", "live.on_later"],
    PrekeyStore: ["keyring.pins.listeners", "registry.listeners", "rollbacks.listeners"],
    PublicServer: ["exchange.border.listeners", "changes.on_exclusion", "changes.on_retirement", "changes.on_new_key"],
    PublicServer.add_to: ["app.on_response_prepare"],
    QueuedKeys: ["rollbacks.listeners"],
    relay_check._ping: ["socket.pong_listeners"],
    relay_run._watch: ["relay.reloads.on_change", "relay.reloads.on_change"],
    RelayApp._start_monitoring: ["self.reloads.on_change", "self.reloads.on_change"],
    RelayApp._start_server: ["self.reloads.on_change"],
    RelayBridgeTransport._attach: [
        "self._admission.use_guests",
        "TwinLinks().links.on_request",
        "self._admission.on_regrouped",
        "endpoint.on_request",
    ],
    RelayFollower.run: ["self._view.listeners", "self._view.gap_listeners", "self._registry.listeners"],
    RelayHostedRegistry.on_contradiction: ["self._contradiction_listeners"],
    RelayRoute: ["endpoint.on_request"],
    reload_limits: [
        "reloads.on_change",
        "reloads.on_changes",
        "reloads.on_reload",
        "reloads.on_change",
        "reloads.on_changes",
        "reloads.on_reload",
    ],
    ReturnedSites: ["endpoint.gate.watch", "view.listeners", "rollbacks.listeners"],
    Returns: ["live.listeners"],
    Revocations: ["cache.listeners", "cache.record_listeners"],
    Rmb1: ["socket.pong_listeners", "socket.ping_listeners"],
    Rmb2: ["socket.ping_listeners"],
    RoutedClient: ["topology.on_replaced"],
    S3Store.use_login: ["self._connection.use_login"],
    Sender: ["shared.queue.on_added", "gate.watch", "readdressing.names.changes.listeners"],
    SenderLookup: ["cache.network().void_listeners"],
    SenderPool: ["border.listeners"],
    SessionSearch: ["here.delivery.absence_listeners"],
    SiteNames: [
        "registry.network().guests.listeners",
        "registry.network().name_listeners",
        "registry.network().void_listeners",
    ],
    StatusPage.add_to: ["app.on_shutdown"],
    Streams: ["endpoint.gate.watch", "endpoint.gate.watch"],
    SuccessorLookup: ["live.listeners"],
    Switch: ["endpoint.gate.watch"],
    TfchainRegistry.on_contradiction: ["self._contradiction_listeners"],
    Topics: ["registry.exclusions.listeners", "registry.exclusions.listeners"],
    Topics.use_peers: ["self._membership.use_peers"],
    TwinLinks: ["registry.exclusions.listeners", "endpoint.on_request", "registry.on_contradiction"],
    WaitingRequests: ["lists.on_pushed"],
}
"""What each class or method subscribes to, as paths from its parameters or from a name in `REPLACED`."""

REPLACED = {
    Border: ["Rate"],
    BridgeProcess: ["author_key", "check_settings", "check_standby", "BridgeRelayCheck", "Standby", "rules_digest"],
    CachedRegistry: ["Exclusions"],
    LiveRules: ["LiveGroups"],
    NetworkRegistry: ["NetworkView", "NetworkHosts", "relay_of_url", "KeyChanges", "DirectoryCopy", "current_trust"],
    PublicServer: ["orjson"],
    RelayApp._start_monitoring: ["Probe", "ReadinessCheck", "relay_source", "serve_admin"],
    RelayApp._start_server: [
        "RateLimiter",
        "TwinRates",
        "rates_of",
        "QueueLoads",
        "PublicServer",
        "well_known_document",
    ],
    RelayBridgeTransport._attach: ["TwinLinks"],
    Rmb2: ["replace", "KeepaliveDriver", "frame_bytes_max", "Link"],
}
"""The names in a listener's module that become recorders: sources that it builds, and code that needs real values."""


class Recorder(MagicMock):
    """Stands in for any argument, also a number. It records the assignment of a function like a call."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.__lt__ = self.__gt__ = lambda *_: False

    def __setattr__(self, name, value):
        if name.startswith(("on_", "owes_")):
            getattr(self, name)(value)
        else:
            super().__setattr__(name, value)


async def calls_of(function, root=None):
    """Call a class or method with recorders, and count the calls that it makes on them."""
    root = root or Recorder()
    declared = inspect.signature(function).parameters.values()
    parameters = [one for one in declared if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]
    arguments = {one.name: getattr(root, one.name) for one in parameters if one.default in (one.empty, None)}
    if inspect.iscoroutine(result := function(**arguments)):
        task = asyncio.create_task(result)
        asyncio.get_running_loop().call_soon(task.cancel)  # it subscribes before it first waits
        await asyncio.gather(task, return_exceptions=True)
    for call in root.mock_calls:
        for coroutine in filter(inspect.iscoroutine, call.args):
            coroutine.close()
    return Counter(name.removesuffix(".append") for name, _, _ in root.mock_calls)


@pytest.mark.parametrize("listener", SOURCES, ids=lambda listener: listener.__qualname__)
async def test_a_listener_subscribes_to_its_sources(listener, monkeypatch):
    root = Recorder()
    for name in REPLACED.get(listener, ()):
        monkeypatch.setattr(sys.modules[listener.__module__], name, getattr(root, name))
    assert not Counter(SOURCES[listener]) - await calls_of(listener, root)


async def test_the_message_path_follows_denials_and_cancellations(monkeypatch):
    for name in ("local_side", "DurableMessages", "publish_directory", "StreamStore", "Cancellations"):
        monkeypatch.setattr(message_path, name, MagicMock())
    assert {"endpoint.on_denied", "endpoint.on_request"} <= set(await calls_of(message_path.MessagePath))


async def test_a_relay_drops_the_mail_of_a_removed_site(monkeypatch):
    monkeypatch.setattr("relay.app.janitor_for", MagicMock())
    relay, sign_in = MagicMock(), MagicMock()
    RelayApp._open_retention(relay, None, "", MagicMock(), sign_in, 0)
    sign_in.on_removal.call_args.args[0](7)
    relay._scan_soon.assert_called_once_with(Address(7), "mailboxes")


async def test_a_standby_reports_a_rollback_of_its_lease_only_once(monkeypatch):
    monkeypatch.setattr(standby, "open_store", opening := MagicMock())
    listeners = opening().__aenter__.return_value.queues.rollbacks.listeners = []
    opening().__aenter__.return_value.queues.rollbacks.suspect = MagicMock()
    gateway = standby.Standby.__new__(standby.Standby)
    gateway.lease, gateway._term = MagicMock(rolled_back=True), MagicMock()
    async with gateway.active_store(None, None, None, check_owner=None):
        for tell in listeners:
            tell()
    assert not gateway.lease.rolled_back


async def test_a_denial_by_nats_ends_the_call_that_it_concerns():
    async def publish(client):
        for tell in client.on_denied:
            tell("no permission")

    connection = MagicMock(_client=MagicMock(on_denied=set()), _lost=asyncio.Event(), _is_held=None)
    with pytest.raises(NatsDenied, match="no permission"):
        await NatsConnection.calling(connection, publish, lambda client, denial: True)


@pytest.mark.parametrize("subscribe", [Pulls.subscribe, DurableConsumer._serve, Target._ensure_subscribed])
async def test_a_user_of_nats_listens_for_denials(subscribe):
    root = Recorder()
    root.client.take = AsyncMock()
    root.self._connection.client = AsyncMock(return_value=root.client)
    root.self._connection.calling = lambda call: call(root.client)
    assert "client.on_denied.add" in await calls_of(subscribe, root)


@pytest.mark.parametrize("kind", [Client, SyncClient])
def test_a_client_is_told_of_a_fork(kind):
    client = kind("redis://127.0.0.1:1")  # it connects on first use
    assert client in forks._alive


def test_the_shared_loop_is_told_of_a_fork():
    assert background_loop._SHARED in forks._alive


async def test_a_batch_for_a_partner_follows_the_border():
    root = Recorder()
    root.self._border = root.border
    root.batch.__iter__ = lambda _: iter(())
    assert "border.listeners" in await calls_of(PartnerTransport.deliver, root)


async def test_the_sign_in_of_a_network_follows_its_directory(monkeypatch):
    root = Recorder()
    lookup = MagicMock(spec=CachedRegistry)
    monkeypatch.setattr("relay.network.setup.open_network", AsyncMock(return_value=root.network))
    root.self.lookup = lookup
    root.self._start_admission = AsyncMock()
    sign_in = await SignInSetup._network(root.self)
    root.network.live.on_reset.append.assert_called_once_with(lookup.expire_all)
    for name in ("on_exclusion", "on_removal", "on_retirement", "on_new_key"):
        assert getattr(sign_in, name) is getattr(root.network, name)


async def test_the_command_that_listens_to_a_topic_warns_of_gaps(monkeypatch):
    monkeypatch.setattr("rmb_peer.sdk.client.Client", client := MagicMock())
    await calls_of(topic_command._listen)
    assert client().topic().__aenter__.return_value.on_gap is topic_command._warn


async def test_a_retired_relay_moves_its_mail(monkeypatch):
    root = Recorder()
    for name in ("address_policy", "open_gate"):
        monkeypatch.setattr(f"relay.app.{name}", MagicMock())
    root.self._open_federation = AsyncMock(return_value=root.federation)
    await calls_of(RelayApp._start_federation, root)
    root.sign_in.on_retirement.assert_called_once_with(root.federation.moved_mail.check_all)


async def test_enforced_rules_follow_the_holders_of_names(monkeypatch):
    monkeypatch.setattr("rmb_peer.gateway.configuration.live_rules.exposure", MagicMock())
    root = Recorder()
    root.self._enforced_at = (root.gate, 7)
    calls = await calls_of(LiveRules._apply_access, root)
    assert {"self._names().holder_listeners.add", "self.refresher.use_groups"} <= set(calls)


async def test_a_mirrored_registry_notes_the_listed_exclusions():
    registry = MirroredRegistry("http://127.0.0.1:1", MagicMock())  # it connects on first use
    assert registry._note in registry._listed.listeners


async def test_a_cluster_closes_its_subscribers_at_an_unavailable_server():
    cluster = Cluster([MagicMock(host="127.0.0.1", port=1, tls=None)], MagicMock(on_unavailable=[]), 1.0, 0)
    assert cluster._close_subscribers in cluster.routed.topology.on_unavailable


async def test_the_long_polls_of_a_registry_end_at_shutdown():
    root = Recorder()
    root.network.handlers.return_value = (root.reader, {})
    await calls_of(add_registry_routes, root)
    root.app.on_shutdown.append.assert_called_once_with(root.reader.stop_waiting)


def test_a_listener_gets_the_events_of_leases(monkeypatch):
    monkeypatch.setattr(lease_events, "_listeners", listeners := [])
    lease_events.listen(print)
    assert listeners == [print]


def test_a_configured_registry_uses_the_copies_at_the_relays(monkeypatch):
    monkeypatch.setattr(RegistryHosts, "use_copies", use_copies := MagicMock())
    open_registry("http://127.0.0.1:1", relays=["ws://127.0.0.1:2"])  # it connects on first use
    use_copies.assert_called_once_with(["ws://127.0.0.1:2"])


async def test_a_discovered_registry_uses_the_copies_at_the_relays(monkeypatch):
    monkeypatch.setattr(discovered, "_offer_of", AsyncMock(return_value=("url", False)))
    registry = MagicMock(_relays=["relay"])
    inner = registry._opener.return_value = MagicMock(spec=RelayHostedRegistry, hosts=MagicMock())
    await discovered.DiscoveredRegistry._discover(registry)
    inner.hosts.use_copies.assert_called_once_with(["relay"])
