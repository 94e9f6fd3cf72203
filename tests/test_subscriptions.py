"""Each listener subscribes to its sources. A subscription is a statement, so mypy does not miss a deleted one.

These tests check only that the connection is made. What a listener then does is tested with its feature.
"""

import asyncio
import inspect
from collections import Counter
from unittest.mock import MagicMock

import pytest

from relay.app import RelayApp
from relay.directory.relays import NetworkRelays
from relay.directory.successors import SuccessorLookup
from relay.federation.outbound.mailbox_migration import MailboxMigrator
from relay.federation.outbound.sender_pool import SenderPool
from relay.federation.outbound.session_search import SessionSearch
from relay.network.directory_routes import DirectoryRoutes
from relay.network.partners.exports import ExportKeeper
from relay.network.partners.pages import ExtractPages
from relay.network.partners.routes import PartnerRoutes
from relay.network.partners.service import PartnerLinks
from relay.network.peers.service import Peers
from relay.network.returns import Returns
from relay.network.setup import NetworkRelay
from relay.signin.revocations import Revocations
from rmb_peer.bridges.nats.connection import NatsConnection, NatsDenied
from rmb_peer.bridges.transports.relay_transport import RelayBridgeTransport
from rmb_peer.connections.switch import Switch
from rmb_peer.direct.twin_links import TwinLinks
from rmb_peer.durable.ending.key_search import QueuedKeys
from rmb_peer.durable.files.sweeping import FileSweeper
from rmb_peer.durable.parts import Durable
from rmb_peer.durable.sending.fetching import Fetcher
from rmb_peer.durable.sending.sender import Sender
from rmb_peer.endpoint.directory_hold import DirectoryHold
from rmb_peer.endpoint.directory_watch import DirectoryWatch
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.gate import Gate
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.relay_follower import RelayFollower
from rmb_peer.endpoint.sealing.prekey_store import PrekeyStore
from rmb_peer.gateway import message_path
from rmb_peer.gateway.cancellation.forgotten_cancellations import ForgottenCancellations
from rmb_peer.gateway.configuration.name_refresher import NameRefresher
from rmb_peer.gateway.failover import standby
from rmb_peer.gateway.features.denied_schedules import DeniedSchedules
from rmb_peer.gateway.features.departed_sites import DepartedSites
from rmb_peer.gateway.features.returned_sites import ReturnedSites
from rmb_peer.gateway.identity.name_mirror import NameMirror
from rmb_peer.gateway.identity.own_record import OwnStanding
from rmb_peer.gateway.receiving.waiting_requests import WaitingRequests
from rmb_peer.gateway.sending.deadlines import Deadlines
from rmb_peer.gossip.topics import Topics
from rmb_peer.protocol.address import Address
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.configured_ids import ConfiguredIds
from rmb_peer.registry.live_groups import LiveGroups
from rmb_peer.registry.sender_names import SenderLookup
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.sdk.direct import DirectClient
from rmb_peer.store.routed import RoutedClient
from rmb_peer.streaming.streams import Streams
from rmb_peer.transport.keepalive import KeepaliveDriver
from rmb_peer.transport.rmb1 import Rmb1

SOURCES = {
    CachedRegistry: ["inner.network().void_listeners"],
    CachedRegistry.follow: ["self.network().gap_listeners", "self.network().guests.listeners"],
    ConfiguredIds.run: ["cache.listeners", "cache.record_listeners"],
    Deadlines: ["guests.listeners"],
    DeniedSchedules: ["gate.watch"],
    DepartedSites: ["endpoint.gate.watch", "queues.rollbacks.listeners", "registry.network().void_listeners"],
    DirectClient._attach: ["endpoint.guests.listeners"],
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
    Gate.watch: ["self.exclusions.listeners", "self.guests.watch"],
    Guests.watch: ["self._view.guests.listeners"],
    KeepaliveDriver: ["socket.pong_listeners"],
    LiveGroups.accept_by: ["changes.on_accept"],
    LiveGroups.attach: ["view.listeners"],
    MailboxMigrator: ["cache.listeners"],
    NameMirror: ["rollbacks.listeners"],
    NameRefresher.run: ["names.guest_listeners.add", "names.changes.listeners"],
    NetworkRelay.on_new_key: ["self.live.on_later", "self.live.on_reset"],
    NetworkRelay.on_retirement: ["self.live.listeners"],
    NetworkRelay.use_registry: ["self.links.use_registry", "self.live.on_stored"],
    NetworkRelays: ["live.listeners"],
    OwnStanding: ["exclusions.listeners"],
    PartnerLinks: ["live.listeners", "live.listeners", "live.listeners", "live.on_reset"],
    PartnerRoutes: ["importer.live.on_reset"],
    Peers: ["live.listeners", "live.listeners", "live.on_later"],
    PrekeyStore: ["keyring.pins.listeners", "registry.listeners", "rollbacks.listeners"],
    QueuedKeys: ["rollbacks.listeners"],
    RelayBridgeTransport._attach: [
        "self._admission.use_guests",
        "self._cache.exclusions.listeners",
        "self._admission.on_regrouped",
    ],
    RelayFollower.run: ["self._view.listeners", "self._view.gap_listeners", "self._registry.listeners"],
    ReturnedSites: ["endpoint.gate.watch", "view.listeners", "rollbacks.listeners"],
    Returns: ["live.listeners"],
    Revocations: ["cache.listeners", "cache.record_listeners"],
    Rmb1: ["socket.pong_listeners", "socket.ping_listeners"],
    RoutedClient: ["topology.on_replaced"],
    Sender: ["shared.queue.on_added", "gate.watch", "readdressing.names.changes.listeners"],
    SenderLookup: ["cache.network().void_listeners"],
    SenderPool: ["border.listeners"],
    SessionSearch: ["here.delivery.absence_listeners"],
    SiteNames: [
        "registry.network().guests.listeners",
        "registry.network().name_listeners",
        "registry.network().void_listeners",
    ],
    Streams: ["endpoint.gate.watch", "endpoint.gate.watch"],
    SuccessorLookup: ["live.listeners"],
    Switch: ["endpoint.gate.watch"],
    Topics: ["registry.exclusions.listeners", "registry.exclusions.listeners"],
    TwinLinks: ["registry.exclusions.listeners"],
    WaitingRequests: ["lists.on_pushed"],
}
"""What each class or method subscribes to, as paths from its parameters."""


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


async def calls_of(function):
    """Call a class or method with recorders, and count the calls that it makes on them."""
    root = Recorder()
    parameters = inspect.signature(function).parameters.values()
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
async def test_a_listener_subscribes_to_its_sources(listener):
    assert not Counter(SOURCES[listener]) - await calls_of(listener)


async def test_the_message_path_counts_denied_calls(monkeypatch):
    for name in ("local_side", "DurableMessages", "publish_directory", "StreamStore", "Cancellations"):
        monkeypatch.setattr(message_path, name, MagicMock())
    assert "endpoint.on_denied" in await calls_of(message_path.MessagePath)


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
