"""A site's view of the sites that partners share, from facts that the test signs."""

import asyncio
from dataclasses import replace
from itertools import count

import pytest

from rmb_peer.protocol.directory.facts import Site, Suspension
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry import guests
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged, UnknownName
from rmb_peer.registry.http import Reply
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.network.registry import NetworkRegistry
from rmb_peer.registry.persistent_cache import PersistentTwinCache
from rmb_peer.registry.pin_tables import MemoryPinTable
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.directory import NETWORK, entry, key_of
from tests.support.hosted_registry import signer

OWN, WAREHOUSE, KEY = 1, 70, signer("warehouse")
ACME = Partner(key_of(9), "acme", "00" * 32)
EXPORT = Export(ACME.key, OWN, key_of(OWN), "purchasing")
GUEST = Guest(ACME.key, WAREHOUSE, KEY.account, "warehouse", (1, 1), 1)
RECORD = Twin(WAREHOUSE, KEY.account, frozenset(["relay.example.org"]), None, 1)


class Scripted:
    """A site whose relay says what the test wants, including what an honest one never would."""

    def __init__(self, monkeypatch, kept=None):
        self.registry = NetworkRegistry(NETWORK.account, ["ws://127.0.0.1:1"])
        self.registry.remember(KnownTwins(MemoryPinTable(), MemoryPinTable()))
        self.cache, self.view = CachedRegistry(self.registry, failure_s=0, kept=kept), self.registry.network()
        self.view.twin_id, self.view.source, self.sequence = OWN, self, count(1)
        self.upstream, self.reply = [], None
        monkeypatch.setattr(self.registry.hosts, "ask", self.ask)
        monkeypatch.setattr(self.registry, "watch", MemoryRegistry().watch)
        self.learn(ACME, EXPORT)

    def learn(self, *facts):
        self.view.merge([entry(fact, next(self.sequence)) for fact in facts], [COMMON])

    def serve(self, fact, twin=RECORD, key=KEY):
        entries = [entry(fact, next(self.sequence)).to_json()]
        self.reply = Reply(200, {"entries": entries, "twin": sign_twin(twin, key).to_json(), "named": False})

    async def ask(self, *_, **__):
        if self.reply is None:
            raise RegistryUnavailable("no relay responds")
        return self.registry.hosts.addresses[0], self.reply

    async def catch_up(self):
        self.learn(*self.upstream)
        self.upstream = []


@pytest.fixture
async def site(monkeypatch):
    monkeypatch.setattr(guests, "CONFIRMED_S", 0)
    site = Scripted(monkeypatch)
    following = asyncio.create_task(site.cache.follow())
    await asyncio.sleep(0)
    yield site
    await end_tasks([following])
    await site.cache.close()


async def restarted_without_guests(monkeypatch, fact):
    """Look a site up, and start again with the persisted records but an older directory, while no relay responds."""
    stored = {}

    async def call(command, key, value=None, *_):
        return stored.setdefault(key, value) if command == "SET" else stored.get(key)

    before, after = (Scripted(monkeypatch, PersistentTwinCache(call, str, "network", keep_s=600)) for _ in range(2))
    before.serve(fact)
    assert await before.cache.get(WAREHOUSE)
    await before.cache.close()
    return after


async def test_a_guest_is_not_taken_for_an_own_site_after_a_restore(monkeypatch):
    site = await restarted_without_guests(monkeypatch, GUEST)
    with pytest.raises(RegistryUnavailable, match="no relay"):
        await site.cache.get(WAREHOUSE)
    await site.cache.close()


async def test_the_persisted_record_of_an_own_site_needs_no_directory(monkeypatch):
    site = await restarted_without_guests(monkeypatch, Site(WAREHOUSE, KEY.account, "lisbon"))
    site.view.loaded.clear()
    assert (await site.cache.get(WAREHOUSE)).account == KEY.account
    await site.cache.close()


async def test_a_record_must_descend_from_the_listed_account(site):
    site.serve(GUEST, replace(RECORD, account=signer("other").account), signer("other"))
    with pytest.raises(RegistryUnavailable, match="another account"):
        await site.cache.get(WAREHOUSE)


@pytest.mark.parametrize("order", [1, -1])
async def test_an_id_is_never_both_an_own_site_and_a_guest(site, order):
    first, second = (Site(WAREHOUSE, KEY.account, "lisbon"), GUEST)[::order]
    site.serve(first)
    await site.registry.get(WAREHOUSE)
    site.serve(second)
    with pytest.raises(RegistryUnavailable, match="listed both"):
        await site.registry.get(WAREHOUSE)


async def test_a_replaced_record_is_not_used_even_in_an_outage(site):
    site.serve(GUEST)
    await site.cache.get(WAREHOUSE)
    site.learn(later := GUEST._replace(record=2))
    site.reply = None
    with pytest.raises(RegistryUnavailable, match="no relay"):
        await site.cache.get(WAREHOUSE)
    site.serve(later)
    with pytest.raises(RegistryUnavailable, match="outdated record of warehouse@acme"):
        await site.cache.get(WAREHOUSE)
    site.serve(later, replace(RECORD, version=2))
    assert (await site.cache.get(WAREHOUSE)).version == 2


async def test_each_missing_step_has_its_own_error(site):
    names = SiteNames(site.cache, {})
    with pytest.raises(UnknownName, match="no partner named initech: its partners are acme"):
        await names.resolve("warehouse@initech")
    with pytest.raises(UnknownName, match="acme shares no site named warehouse"):
        await names.resolve("warehouse@acme")
    site.upstream = [GUEST]
    assert await names.resolve("warehouse@acme") == WAREHOUSE
    refusal = site.view.guests.refusal
    assert (refusal(WAREHOUSE), site.view.guests.reachable()) == (None, [WAREHOUSE])
    site.learn(EXPORT._replace(is_shared=False))
    assert "partner share acme 1" in str(refusal(WAREHOUSE))
    assert (names.peek_destination("warehouse@acme"), site.view.guests.reachable()) == (None, [])
    site.learn(Suspension(OWN, True))
    assert refusal(WAREHOUSE).is_suspended
    site.learn(ACME._replace(is_active=False))
    assert refusal(WAREHOUSE).has_ended
    with pytest.raises(UnknownName, match="only sites of a named network have partners"):
        await SiteNames(MemoryRegistry(), {}).resolve("warehouse@acme")


async def test_a_guest_has_no_local_name(site):
    site.learn(GUEST)
    names = SiteNames(site.cache, {"lisbon": WAREHOUSE})
    assert (names.peek_name(WAREHOUSE), names.peek_id("lisbon")) == ("warehouse@acme", None)
    assert names.table() == {WAREHOUSE: "warehouse@acme"}
    with pytest.raises(UnknownName, match="gives lisbon to warehouse@acme"):
        await names.resolve("lisbon")


async def test_a_full_name_is_pinned_and_a_successor_is_labelled_by_its_id(site):
    site.learn(GUEST)
    names = SiteNames(site.cache, {})
    assert await names.resolve("warehouse@acme") == WAREHOUSE
    site.learn(GUEST._replace(is_shared=False), Guest(ACME.key, 71, key_of(71), "warehouse", (1, 2)))
    with pytest.raises(TwinChanged, match="twin accept warehouse@acme"):
        await names.resolve("warehouse@acme")
    restarted = SiteNames(site.cache, {})
    await restarted.load()
    assert (names.peek_name(71), await restarted.name_of(71)) == ("71@acme", "71@acme")
    await site.cache.name_pins().accept("warehouse@acme")
    assert (await restarted.resolve("warehouse@acme"), restarted.peek_name(71)) == (71, "warehouse@acme")


@pytest.mark.parametrize("change", [{"record": 2}, {"account": key_of(66)}], ids=["replaced", "another account"])
async def test_a_guests_record_survives_a_restart_if_it_fits_the_directory(monkeypatch, change):
    site = await restarted_without_guests(monkeypatch, GUEST)
    site.learn(GUEST._replace(**change))
    with pytest.raises(RegistryUnavailable, match="no relay"):
        await site.cache.get(WAREHOUSE)
    site.learn(GUEST)
    assert (await site.cache.get(WAREHOUSE)).account == KEY.account
    await site.cache.close()
