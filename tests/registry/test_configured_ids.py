"""The twins that a gateway's or bridge's settings name by id are pinned before their first call."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry import configured_ids
from rmb_peer.registry.cached import NOT_CACHED, CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.pin_tables import MemoryPinTable
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.configuration.reloads import Reloads
from rmb_peer.runtime.tunnel_reports import Outline
from tests.gateway.test_network_groups import OWN, config
from tests.support.endpoints import lone_gate
from tests.support.gateway_parts import new_rules
from tests.support.waiting import NEVER_S, until


class Pinning(MemoryRegistry):
    """Has a twin for each of `ids`, and pins it at a lookup, as tfchain does."""

    def __init__(self, ids):
        super().__init__()
        self.ids, self.failing, self.asked = set(ids), set(), []
        self.pins = KnownTwins(MemoryPinTable(), MemoryPinTable(), ["registry"])

    def known_twins(self):
        return self.pins

    async def get(self, twin_id):
        self.asked.append(twin_id)
        if twin_id in self.failing:
            raise RegistryUnavailable("down")
        if twin_id not in self.ids:
            return None
        await self.pins.check_account(twin := Twin(twin_id, bytes([twin_id]) * 32, frozenset(), None))
        return twin

    async def pinned(self):
        return set(await self.pins.read(range(1, 20)))


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    monkeypatch.setattr(configured_ids, "PAUSE_S", 0)
    monkeypatch.setattr(configured_ids, "RETRY_S", 0.01)
    monkeypatch.setattr(configured_ids, "RETRY_S_MAX", NEVER_S)


@asynccontextmanager
async def gateway(registry, settings):
    cache, reloads = CachedRegistry(registry), Reloads(settings, "gateway")
    names = SiteNames(cache, settings.local_names)
    rules = new_rules(reloads, lambda: names)
    rules.enforce_at(lone_gate(NOBODY), OWN)
    running = asyncio.create_task(rules.ids.run(cache, metered=settings.metered))
    try:
        yield reloads, cache, lambda: [(one.code, one.cause.split()[2]) for one in rules.ids.problems()]
    finally:
        await end_tasks([running])


async def test_each_id_with_rights_is_pinned_once_and_again_after_a_reload():
    named = {"group": ["ours=3"], "names": ["porto=4"], "topic_members": ["news=6"], "deny": ["9:*"]}
    settings = replace(config(allow=["2,ours,porto:*"], **named), tables=Outline(allow=(("pg", ("5",)),)))
    async with gateway(registry := Pinning(range(1, 20)), settings) as (reloads, _, unused):
        await until(registry.pinned, equals={2, 3, 4, 5, 6})
        reloads.reload(lambda: replace(settings, allow=("2,7:*",)))
        await until(lambda: registry.asked, equals=[2, 3, 4, 5, 6, 7])
        assert not unused()


async def test_an_unused_id_is_a_warning_until_its_site_joins_but_an_outage_is_none():
    (registry := Pinning({2})).failing.add(2)
    async with gateway(registry, config(allow=["2,3,4:*"])) as (reloads, cache, unused):
        await until(unused, equals=[("name_unknown", "3"), ("name_unknown", "4")])
        assert cache.peek(3) is NOT_CACHED, "its first call would be rejected"
        registry.failing.clear()
        registry.ids.add(3)
        await until(registry.pinned, equals={2, 3})
        reloads.reload(lambda: config(allow=["2,3:*"]))
        await until(unused, equals=[])


async def test_a_metered_gateway_pins_a_new_twin_when_it_hears_of_it():
    async with gateway(registry := Pinning(()), config(allow=["3:*"], metered=True)) as (_, cache, unused):
        await until(unused)
        registry.ids.add(3)
        cache.invalidate(Twin(3, bytes([3]) * 32, frozenset(), None))
        await until(registry.pinned, equals={3})
        assert (registry.asked, unused()) == ([3, 3], [])


def test_a_bridge_has_the_ids_of_its_rules_and_readers(tmp_path):
    entry = "[[bridge.publish.subjects]]\nsubject = '{0}'\nstream = '{0}'\nreaders = {1}\n"
    text = "allow = ['2:bridge.*']\ndeny = ['9:*']\n" + entry.format("a", "[3, 4]") + entry.format("b", "'*'")
    (file := tmp_path / "gateway.toml").write_text(text)
    assert BridgeFile(file).named.read().allowed_ids() == {2, 3, 4}
