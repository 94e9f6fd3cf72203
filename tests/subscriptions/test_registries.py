"""Registries, and what caches their records, subscribe to their sources. `recorder.py` explains the tables."""

from unittest.mock import AsyncMock, MagicMock

import pytest

from rmb_peer.protocol.directory.facts import Retirement
from rmb_peer.registry import discovered
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.configured_ids import ConfiguredIds
from rmb_peer.registry.hosts import RegistryHosts
from rmb_peer.registry.live_groups import LiveGroups
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.network.registry import NetworkRegistry
from rmb_peer.registry.opening import open_registry
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.registry.sender_names import SenderLookup
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.registry.tfchain.registry import TfchainRegistry
from tests.subscriptions.recorder import each_listener, missing_subscriptions

SOURCES = {
    CachedRegistry: [
        "inner.network().void_listeners",
        "inner.on_contradiction",
        "Exclusions().listeners",
        "inner.compare_with_cache",
    ],
    CachedRegistry.follow: [
        "self.network().gap_listeners",
        "self.network().guests.listeners",
        "self._inner.report_exclusions",
    ],
    CachedRegistry.on_return: ["self._inner.on_return"],
    CachedRegistry.report_exclusions: ["self._inner.report_exclusions"],
    ConfiguredIds.run: ["cache.listeners", "cache.record_listeners"],
    LiveGroups.accept_by: ["changes.on_accept"],
    LiveGroups.attach: ["view.listeners"],
    MemoryRegistry.watch: ["self._watchers.add"],
    NetworkRegistry: ["NetworkView().listeners", "current_trust().recheck"],
    NetworkRegistry.report_exclusions: ["self._feed.exclusions", "self._copy.exclusions"],
    RelayHostedRegistry.on_contradiction: ["self._contradiction_listeners"],
    RelayHostedRegistry.on_return: ["self._on_recovery"],
    RelayHostedRegistry.report_exclusions: ["self._feed.exclusions"],
    SenderLookup: ["cache.network().void_listeners"],
    SiteNames: [
        "registry.network().guests.listeners",
        "registry.network().name_listeners",
        "registry.network().void_listeners",
    ],
    TfchainRegistry.compare_with_cache: ["self._cached_age_s"],
    TfchainRegistry.on_contradiction: ["self._contradiction_listeners"],
}

REPLACED = {
    CachedRegistry: ["Exclusions"],
    NetworkRegistry: ["NetworkView", "NetworkHosts", "relay_of_url", "KeyChanges", "DirectoryCopy", "current_trust"],
}


@each_listener(SOURCES)
async def test_a_listener_subscribes_to_its_sources(listener):
    assert not await missing_subscriptions(listener, SOURCES, REPLACED, {})


def test_a_configured_registry_uses_the_copies_at_the_relays(monkeypatch):
    monkeypatch.setattr(RegistryHosts, "use_copies", use_copies := MagicMock())
    open_registry("http://127.0.0.1:1", relays=["ws://127.0.0.1:2"])  # it connects on first use
    use_copies.assert_called_once_with(["ws://127.0.0.1:2"])


async def test_a_discovered_registry_uses_the_copies_at_the_relays(monkeypatch):
    monkeypatch.setattr(discovered, "_offer_of", AsyncMock(return_value=("url", False)))
    registry = MagicMock(_relays=["relay"])
    inner = registry._opener.return_value = MagicMock(spec=RelayHostedRegistry, hosts=MagicMock(offers=[]))
    await discovered.DiscoveredRegistry._discover(registry)
    inner.hosts.use_copies.assert_called_once_with(["relay"])
    assert [offer.args for offer in inner.hosts.offers] == [("relay",)]


@pytest.mark.parametrize("method", ["on_contradiction", "on_return", "report_exclusions"])
async def test_a_listener_reaches_a_registry_that_is_discovered_later(method, monkeypatch):
    monkeypatch.setattr(discovered, "_offer_of", AsyncMock(return_value=("url", False)))
    inner = MagicMock()
    listener = MagicMock()
    registry = discovered.DiscoveredRegistry(["ws://127.0.0.1:1"], opener=lambda url: inner)
    getattr(registry, method)(listener)
    await registry._discover()
    getattr(inner, method).assert_called_once_with(listener)


def test_the_registry_of_a_network_follows_a_retired_relay():
    registry = MagicMock()
    NetworkRegistry._on_facts(registry, [Retirement(bytes(32))])
    registry._relays.follow_directory.assert_called_once()
