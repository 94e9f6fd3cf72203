"""The features of a gateway subscribe to their sources. `recorder.py` explains the tables."""

from unittest.mock import MagicMock

import aiohttp

from rmb_peer.apps.session import Session
from rmb_peer.connections.switch import Switch
from rmb_peer.durable.ending.key_search import QueuedKeys
from rmb_peer.durable.files.sweeping import FileSweeper
from rmb_peer.durable.receiving.forgotten_cancellations import ForgottenCancellations
from rmb_peer.durable.sending.fetching import Fetcher
from rmb_peer.durable.sending.sender import Sender
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.live_rules import LiveRules
from rmb_peer.gateway.configuration.name_refresher import NameRefresher
from rmb_peer.gateway.failover import standby
from rmb_peer.gateway.failover.standby_status import StandbyStatus
from rmb_peer.gateway.features.denied_schedules import DeniedSchedules
from rmb_peer.gateway.features.departed_sites import DepartedSites
from rmb_peer.gateway.features.returned_sites import ReturnedSites
from rmb_peer.gateway.identity.name_mirror import NameMirror
from rmb_peer.gateway.identity.own_record import OwnRecord, OwnStanding
from rmb_peer.gateway.message_path import MessagePath
from rmb_peer.gateway.monitoring.status import StatusCollector
from rmb_peer.gateway.receiving.inbound import Inbound
from rmb_peer.gateway.receiving.unstored_openings import UnstoredOpenings
from rmb_peer.gateway.receiving.waiting_requests import WaitingRequests
from rmb_peer.gateway.sending.deadlines import Deadlines
from rmb_peer.gateway.site_store import SiteStore
from rmb_peer.gossip.direct_route import DirectRoute
from rmb_peer.gossip.envelopes import RelayRoute
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.gossip.topics import Topics
from rmb_peer.monitoring.http import serve_pages
from rmb_peer.monitoring.status_page.routes import StatusPage
from rmb_peer.queues.leasing import lease_events
from rmb_peer.queues.lists.retry_census import RetryCensus
from rmb_peer.store.routed import RoutedClient
from rmb_peer.streaming.streams import Streams
from tests.subscriptions.recorder import COLLABORATORS, Recorder, calls_of, each_listener, missing_subscriptions

SOURCES = {
    Deadlines: ["guests.listeners"],
    DeniedSchedules: ["gate.watch"],
    DepartedSites: ["endpoint.gate.watch", "queues.rollbacks.listeners", "registry.network().void_listeners"],
    DirectRoute: ["TwinLinks().links.told"],
    DirectRoute.run: ["self.links.on_request"],
    Fetcher: ["shared.on_delivered", "gate.watch", "gate.owes_report"],
    FileSweeper: ["folder.on_recorded", "rollbacks.listeners"],
    ForgottenCancellations: ["rollbacks.listeners"],
    Gateway._build: ["endpoint.on_request", "endpoint.on_request"],
    Gateway._connections_feature: ["self.tunnels.is_trusted"],
    Gateway._run_once: [
        "self._open_store().queues.rollbacks.copies",
        "self._rules.groups.attach",
        "self._open_store().collector().problem_sources",
        "self._open_store().collector().problem_sources.extend",
        "self._open_store().collector().field_sources",
        "self._open_store().collector().field_sources",
        "self._open_store().collector().field_sources",
    ],
    Inbound: ["endpoint.on_request", "endpoint.on_answer", "endpoint.on_unverified"],
    LargeData: ["endpoint.on_request"],
    LiveRules: ["LiveGroups().on_change", "reloads.on_changes", "reloads.on_changes"],
    LiveRules._apply_names: ["self.topics.use_peers"],
    LiveRules._close_topics: ["self._reloads.on_reload"],
    LiveRules._regrouped: ["self.topics.use_peers"],
    MessagePath: ["store.queues.service_lists.share", "endpoint.on_denied", "endpoint.on_request"],
    NameMirror: ["rollbacks.listeners"],
    NameRefresher.run: ["names.guest_listeners.add", "names.changes.listeners"],
    OwnRecord: ["registry.on_return"],
    OwnStanding: ["exclusions.listeners"],
    QueuedKeys: ["rollbacks.listeners"],
    RelayRoute: ["endpoint.on_request"],
    RetryCensus.run: ["self._lists.catch_up"],
    ReturnedSites: ["endpoint.gate.watch", "view.listeners", "rollbacks.listeners"],
    RoutedClient: ["topology.on_replaced"],
    Sender: ["shared.queue.on_added", "gate.watch", "readdressing.names.changes.listeners"],
    Session._confirm: ["self._redis.receive", "self._client.receive"],
    SiteStore.collector: [
        "StatusCollector().refreshers",
        "StatusCollector().refreshers.extend",
        "StatusCollector().problem_sources",
        "StatusCollector().problem_sources.extend",
    ],
    StandbyStatus: ["StatusCollector().problem_sources"],
    StandbyStatus.showing: ["term.problem_sources"],
    StatusCollector.set_running: ["self.problem_sources.extend"],
    StatusPage.add_to: ["app.on_shutdown", "app.cleanup_ctx"],
    Streams: ["endpoint.gate.watch", "endpoint.gate.watch"],
    Switch: ["endpoint.gate.watch"],
    Topics: ["registry.exclusions.listeners", "registry.exclusions.listeners"],
    Topics.use_peers: ["self._membership.use_peers"],
    UnstoredOpenings: ["endpoint.sheds"],
    WaitingRequests: ["lists.on_pushed"],
}

REPLACED = {
    DirectRoute: [COLLABORATORS],
    Gateway._build: [COLLABORATORS],
    Gateway._connections_feature: [COLLABORATORS],
    Gateway._run_once: [COLLABORATORS, "AsyncExitStack"],
    LiveRules: ["LiveGroups"],
    MessagePath: [COLLABORATORS],
    Session._confirm: [COLLABORATORS],
    SiteStore.collector: [COLLABORATORS],
    StandbyStatus: [COLLABORATORS],
}

GIVEN = {
    Gateway._run_once: {"self._standby": None, "AsyncExitStack.return_value.__aenter__.side_effect": Recorder},
    Session._confirm: {"self._replies": b"", "self._creates_user": False, "data": b"+OK\r\n"},
    SiteStore.collector: {"self.is_embedded": False},
}


@each_listener(SOURCES)
async def test_a_listener_subscribes_to_its_sources(listener):
    assert not await missing_subscriptions(listener, SOURCES, REPLACED, GIVEN)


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


async def test_enforced_rules_follow_the_holders_of_names(monkeypatch):
    monkeypatch.setattr("rmb_peer.gateway.configuration.live_rules.exposure", MagicMock())
    root = Recorder()
    root.self._enforced_at = (root.gate, 7)
    calls = await calls_of(LiveRules._apply_access, root)
    assert {"self._names().holder_listeners.add", "self.refresher.use_groups", "self.groups.accept_by"} <= set(calls)


def test_a_listener_gets_the_events_of_leases(monkeypatch):
    monkeypatch.setattr(lease_events, "_listeners", listeners := [])
    lease_events.listen(print)
    assert listeners == [print]


async def test_a_page_names_its_server():
    async with (
        serve_pages("127.0.0.1", 0, {}, "rmb-test") as address,
        aiohttp.ClientSession() as session,
        session.get(f"http://{address}/") as response,
    ):
        assert response.headers["Server"] == "rmb-test"
