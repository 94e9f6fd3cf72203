"""The parts of a relay subscribe to their sources. `recorder.py` explains the tables."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

from relay import http_setup
from relay.app import RelayApp
from relay.commands import run as relay_run
from relay.connections.upgrade import Upgraded
from relay.delivery.passing import Passing
from relay.directory.border import Border
from relay.directory.relays import NetworkRelays
from relay.directory.successors import SuccessorLookup
from relay.entrance.request_middleware import RequestMiddleware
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
from relay.network.replicated.start import open_shared
from relay.network.returns import Returns
from relay.network.setup import NetworkRelay, open_network
from relay.registry import opening
from relay.registry.api import add_registry_routes
from relay.registry.mirror.serving import MirroredRegistry, show_state
from relay.registry.opening import open_network_lookup
from relay.signin.revocations import Revocations
from relay.signin_setup import SignInSetup
from relay.store.cluster import Cluster
from rmb_peer.protocol.address import Address
from rmb_peer.registry.cached import CachedRegistry
from tests.subscriptions.recorder import COLLABORATORS, Recorder, calls_of, each_listener, missing_subscriptions

SOURCES = {
    announce_past_namings: ["live.listeners"],
    Border: ["live.listeners"],
    DirectoryRoutes: ["network.on_reset"],
    ExportKeeper: ["live.listeners", "live.on_reset"],
    ExtractPages: ["live.listeners"],
    http_setup.serve_admin: ["web.Application().on_response_prepare"],
    MailboxMigrator: ["cache.listeners"],
    MirroredRegistry.report_exclusions: ["self._reported", "self._note"],
    NetworkRelay._on_site: ["self.live.listeners"],
    NetworkRelay.on_exclusion: ["self._on_site"],
    NetworkRelay.on_new_key: ["self.live.on_later", "self.live.on_reset"],
    NetworkRelay.on_removal: ["self._on_site"],
    NetworkRelay.on_retirement: ["self.live.listeners"],
    NetworkRelay.start_monitor: ["metrics.network", "metrics.partners"],
    NetworkRelay.use_registry: ["self.links.use_registry", "self.live.on_stored"],
    NetworkRelays: ["live.listeners"],
    open_network: ["LiveDirectory().store.before_receive", "LiveDirectory().store.after_receive"],
    open_network_lookup: ["network.use_registry"],
    open_shared: ["metrics.agreed_registry", "metrics.registry_member"],
    opening._open_cache: ["metrics.cache_entries"],
    opening._open_chain: ["metrics.chain_unavailable"],
    opening._open_store: ["metrics.agreed_registry", "metrics.registry_member"],
    PartnerLinks: ["live.listeners", "live.listeners", "live.listeners", "live.on_reset"],
    PartnerRoutes: ["importer.live.on_reset"],
    PartnerRoutes.add_to: ["app.on_shutdown"],
    Passing: ["metrics.linked_processes", "delivery.notify"],
    Peers: ["live.listeners", "live.listeners", "live.on_later", "live.store.after_merge"],
    Peers.add_routes: ["app.middlewares"],
    PublicServer: [
        "exchange.border.listeners",
        "changes.on_exclusion",
        "changes.on_retirement",
        "changes.on_new_key",
        "exchange.metrics.links",
    ],
    PublicServer.add_to: ["app.on_response_prepare", "app.middlewares"],
    relay_run._run_worker: [
        "RelayApp().metrics.processes_down",
        "RelayApp().metrics.disk_state",
        "RelayApp().scrape_with",
    ],
    relay_run._watch: ["relay.reloads.on_change", "relay.reloads.on_change"],
    RelayApp._open_federation: ["self.error_replies.forward", "self.metrics.federation"],
    RelayApp._start_delivery: ["self.metrics.sessions"],
    RelayApp._start_monitoring: [
        "self.reloads.on_change",
        "self.reloads.on_change",
        "self.metrics.shards_unavailable",
        "self.metrics.notices",
    ],
    RelayApp._start_server: ["self.reloads.on_change"],
    RelayApp._start_storage: ["self.metrics.disk_state"],
    RelayApp.scrape_with: ["self._scrape"],
    reload_limits: [
        "reloads.on_change",
        "reloads.on_changes",
        "reloads.on_reload",
        "reloads.on_change",
        "reloads.on_changes",
        "reloads.on_reload",
    ],
    RequestMiddleware.add_to: ["app.middlewares.insert"],
    Returns: ["live.listeners"],
    Revocations: ["cache.listeners", "cache.record_listeners"],
    SenderPool: ["border.listeners"],
    SessionSearch: ["here.delivery.absence_listeners"],
    show_state: ["metrics.registry_copy"],
    SuccessorLookup: ["live.listeners"],
}

REPLACED = {
    Border: ["Rate"],
    http_setup.serve_admin: [COLLABORATORS, "web"],
    NetworkRelay.start_monitor: [COLLABORATORS],
    open_network: [COLLABORATORS],
    open_shared: [COLLABORATORS],
    opening._open_cache: [COLLABORATORS],
    opening._open_chain: [COLLABORATORS],
    opening._open_store: [COLLABORATORS],
    Peers.add_routes: [COLLABORATORS],
    PublicServer: ["orjson"],
    relay_run._run_worker: [COLLABORATORS],
    RelayApp._open_federation: [COLLABORATORS],
    RelayApp._start_delivery: [COLLABORATORS],
    RelayApp._start_monitoring: ["Probe", "ReadinessCheck", "relay_source", "serve_admin"],
    RelayApp._start_server: [
        "RateLimiter",
        "TwinRates",
        "rates_of",
        "QueueLoads",
        "PublicServer",
        "well_known_document",
        "reload_limits",
    ],
    RelayApp._start_storage: [COLLABORATORS],
}

GIVEN = {RelayApp._start_storage: {"self._config.redis_url": ""}}


@each_listener(SOURCES)
async def test_a_listener_subscribes_to_its_sources(listener):
    assert not await missing_subscriptions(listener, SOURCES, REPLACED, GIVEN)


async def test_a_relay_drops_the_mail_of_a_removed_site(monkeypatch):
    monkeypatch.setattr("relay.app.janitor_for", MagicMock())
    relay, sign_in = MagicMock(), MagicMock()
    RelayApp._open_retention(relay, None, "", MagicMock(), sign_in, 0)
    sign_in.on_removal.call_args.args[0](7)
    relay._scan_soon.assert_called_once_with(Address(7), "mailboxes")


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


async def test_a_retired_relay_moves_its_mail(monkeypatch):
    root = Recorder()
    for name in ("address_policy", "open_gate"):
        monkeypatch.setattr(f"relay.app.{name}", MagicMock())
    root.self._open_federation = AsyncMock(return_value=root.federation)
    await calls_of(RelayApp._start_federation, root)
    root.sign_in.on_retirement.assert_called_once_with(root.federation.moved_mail.check_all)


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


async def test_a_relay_reports_the_state_of_its_certificate_and_key(monkeypatch):
    root = Recorder()
    for name in (
        "admission_rule",
        "read_certificates",
        "raise_open_files",
        "local_address_of",
        "left_behind",
        "open_own_keys",
    ):
        monkeypatch.setattr(f"relay.app.{name}", getattr(root, name))
    monkeypatch.setattr("relay.app.Invitations", MagicMock(side_effect=asyncio.CancelledError))  # it starts no further
    root.self._start_storage = AsyncMock(return_value=(root.up, root.listener, False))
    assert {"self.metrics.certificate_state", "self.metrics.tls_key_replaced"} <= set(
        await calls_of(RelayApp._start, root)
    )


async def test_a_websocket_behind_a_proxy_frees_its_place_at_its_end():
    middleware = MagicMock()
    middleware._client().address = "192.0.2.1"
    middleware._settings.uncounted = ()
    response = MagicMock(spec=Upgraded, at_end=[])
    await RequestMiddleware._handle(middleware, MagicMock(), AsyncMock(return_value=response))
    middleware._occupancy.leave.assert_not_called()
    for call in response.at_end:
        call()
    middleware._occupancy.leave.assert_called_once_with("192.0.2.1")


def test_a_mirrored_registry_has_the_exclusions_of_its_feed_listed():
    registry = MirroredRegistry("http://127.0.0.1:1", MagicMock())  # it connects on first use
    assert registry._feed.exclusions is registry._listed
