"""What a site keeps and drops when the signing key changes. The relay is a server that can fail at any step."""

import json
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from rmb_peer.protocol.directory.entry import Entry, Version
from rmb_peer.protocol.directory.facts import Membership, Naming, Primary, Relay, Removal, Site, sign_fact, site_place
from rmb_peer.protocol.directory.keys_fact import Keys
from rmb_peer.protocol.directory.partner_facts import Guest, Partner, PartnerKeys
from rmb_peer.protocol.directory.relay_entries import signed_entries
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.network import exchange
from rmb_peer.registry.network.registry import NetworkRegistry
from rmb_peer.registry.network.void_sites import VoidSites
from rmb_peer.registry.pin_tables import MemoryPinTable
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.network.relay_trust import RelayTrust
from tests.support.directory import NETWORK, key_of
from tests.support.waiting import NEVER_S, until

pytestmark = pytest.mark.slow

RECOVERY, NEW, RELAY, GOOD, THIEF = (Ed25519Signer(key_of(number)) for number in range(5))
FIRST = Keys.first(NETWORK, RECOVERY)
SECOND = FIRST.replaced(NETWORK.account, RECOVERY, NEW.account, 1000)


class Server:
    def __init__(self):
        self.posted, self.failing = [], "nothing"

    def has(self, keys, *facts):
        signer, version = (NEW, Version(1, 1)) if keys.generation else (NETWORK, Version(9, 9))
        facts = (keys, Primary("acme", RELAY.account), Relay(RELAY.account, self.url), *facts)
        self.directory = Directory(sign_fact(signer, fact, version) for fact in facts)

    async def respond(self, request):
        if request.method == "POST":
            self.posted += map(Entry.from_json, (await request.json())["entries"])
            return web.json_response({"added": 0})
        if self.failing in request.path_qs:
            return web.json_response({"error": "busy"}, status=503)
        body = self._body(request.match_info["path"].split("/"), request.query)
        return web.json_response(body or {"absent": True}, status=200 if body else 404)

    def _body(self, path, query):
        directory, page = self.directory, {"feed": "f", "next": 1, "more": False}
        if path == ["relays"]:
            return signed_entries(directory, NETWORK.account, RELAY, bytes.fromhex(query["nonce"]))
        if path == ["digests"]:
            return page | {"digests": {one: directory.digest(one) for one in query["channels"].split(",")}}
        if path == ["entries"]:
            return page | {"entries": [one.to_json() for one in directory.entries(query["channel"])]}
        if (site := directory.site(int(path[1]) if path[0] == "sites" else directory.holder(path[1]))) is None:
            return None
        twin = Twin(site.twin_id, site.account, frozenset(["example.org"]), None, 1)
        record = sign_twin(twin, GOOD if site.account == GOOD.account else THIEF).to_json()
        return {"entries": [directory.get(site_place(twin.id)).to_json()], "twin": record, "named": True}


@pytest.fixture
async def relay():
    app, made = web.Application(), Server()
    app.router.add_route("*", "/registry/v1/network/{path:.*}", made.respond)
    async with TestServer(app) as server:
        made.url = f"ws://127.0.0.1:{server.port}"
        yield made


@asynccontextmanager
async def site(url, known=None, file=None):
    cache = CachedRegistry(NetworkRegistry(NETWORK.account, [url]))
    cache.remember(known or KnownTwins(MemoryPinTable(), MemoryPinTable()))
    cache.report_exclusions(cache.exclusions)
    view = cache.network()
    view.relay_file, view.writes_relay_file = file, True
    view.follow_groups({"shops"})
    try:
        await cache.load_exclusions()
        yield cache, view
    finally:
        await cache.close()


async def test_what_both_keys_state_has_no_gap(relay):
    both, seen = (Removal(1, (key_of(1),)), Membership(2, "shops")), set()
    relay.has(FIRST, *both, Removal(3, (key_of(3),)), Membership(4, "shops"))
    async with site(relay.url) as (cache, view):
        removed, shops = view.directory.removed, view.directory.members("shops")
        view.listeners.append(lambda _: seen.add(1 in removed and 2 in shops and view.knows_group("shops")))
        relay.has(SECOND, *both)
        await view.source.catch_up()
        assert (seen, set(cache.exclusions.current), shops, relay.posted) == ({True}, {1}, {2}, [])


@pytest.mark.parametrize("step", ["nonce", "channel=@shops", "sites/4"])
async def test_an_interrupted_change_allows_nothing_and_goes_on_after_a_restart(relay, tmp_path, step):
    known = KnownTwins.in_folder(tmp_path)
    relay.has(FIRST, Removal(3, (key_of(3),)), Membership(4, "shops"), Site(4, THIEF.account))
    for is_first in (True, False):
        async with site(relay.url, known) as (cache, view):
            if is_first:
                await cache.get(4)
                relay.has(SECOND, Membership(2, "shops"))
                relay.failing = step
                await cache.load_exclusions()
            assert (view.knows_group("shops"), set(cache.exclusions.current)) == (False, {3})
            assert view.summary(0)["replacing_key"]
    relay.failing = "nothing"
    async with site(relay.url, known) as (cache, view):
        assert (view.directory.members("shops"), cache.exclusions.current) == ({2}, {})
        assert await VoidSites(known, view.key).read() == {4: True}
        assert await known.directory_table().matching("* removed/3") == {}


@pytest.mark.parametrize("lookups", [0, 40])
async def test_a_new_key_cuts_void_sites_off_and_changes_no_pin(relay, monkeypatch, lookups):
    monkeypatch.setattr(exchange, "LOOKUPS_MAX", lookups)
    good, thief, words = GOOD.account, THIEF.account, ("kept", "invented", "swapped", "misnamed", "moved")
    relay.has(FIRST, *map(Site, range(1, 6), (good, thief, thief, good, good), words))
    async with site(relay.url) as (cache, _):
        names, closed = SiteNames(cache, {}), set()
        assert [(await cache.get(await names.resolve(word))).id for word in words] == [1, 2, 3, 4, 5]
        cache.exclusions.listeners.append(closed.add)
        sites = map(Site, (1, 6, 3, 7, 8, 4, 5), [good] * 7, (*words, "d", "e"))
        relay.has(SECOND, *sites, Naming("moved", 8), Removal(5, (key_of(5),)))
        assert (await cache.get(6)).account == good  # its entry has an unknown key
        assert (closed, set(cache.exclusions.current)) == ({2, 3, 5}, {5})
        assert set(await cache.known_twins().read(range(1, 6))) == {1, 2, 3, 4, 5}
        for word in ("invented", "misnamed", "moved"):
            with pytest.raises(TwinChanged, match="twin accept"):
                await names.resolve(word)
        with pytest.raises(RegistryUnavailable, match="twin accept 3"):
            await cache.get(3)
        assert [names.pinned_id(word) for word in words] == [1, 2, 3, 4, 5]
        relay.failing = "sites"
        with pytest.raises(RegistryUnavailable):
            await cache.get(2)


async def test_a_void_guest_passes_for_an_own_site_only_if_it_is_one(relay):
    relay.has(FIRST, *(Guest(key_of(9), twin, THIEF.account, None, Version(1, 1)) for twin in (1, 2)))
    async with site(relay.url) as (cache, view):
        relay.has(SECOND, Site(1, GOOD.account))
        assert (await cache.get(1)).account == GOOD.account
        assert {twin: guest.is_shared for twin, guest in view.guests.known.items()} == {2: False}


@pytest.mark.parametrize("has_lost_its_store", [False, True])
async def test_neither_a_relay_nor_a_program_with_the_former_key_leads_a_site_back(relay, tmp_path, has_lost_its_store):
    known, file = KnownTwins.in_folder(tmp_path), tmp_path / "relays.json"
    relay.has(FIRST)
    async with site(relay.url, known) as (_, behind):
        relay.has(SECOND)
        async with site(relay.url, known, file):
            relay.has(FIRST, Membership(4, "shops"))
        await behind.source.catch_up()
    async with site(relay.url, *((None, file) if has_lost_its_store else (known,))) as (_, view):
        assert (view.keys.signing, view.directory.members("shops")) == (NEW.account, set())
        assert behind.keys.after(relay.posted[:1]) == view.keys


async def test_a_starting_site_asks_the_address_that_a_flood_of_forged_relays_has_overwritten(relay, monkeypatch):
    monkeypatch.setattr("rmb_peer.registry.network.copy.ADDRESSES_MAX", 2)
    known = KnownTwins(MemoryPinTable(), MemoryPinTable())
    relay.has(FIRST)
    async with TestServer(web.Application()) as gone:
        url = f"ws://127.0.0.1:{gone.port}"
    async with site(relay.url, known) as (_, view):
        forged = (Relay(RELAY.account, url), Relay(key_of(9), url.replace("ws", "wss")))
        await view.source._copy.add([sign_fact(NETWORK, fact, Version(10, 1)) for fact in forged])
    relay.has(SECOND)
    async with site(url, known) as (_, view):
        assert (view.keys.signing, view.pending) == (NEW.account, None)
        assert len(await known.directory_table().matching("* address *")) == 1


async def test_another_recovery_key_is_shown_and_not_followed(relay):
    relay.has(FIRST)
    async with site(relay.url) as (cache, view):
        relay.has(rival := Keys.first(NETWORK, THIEF), Removal(3, (key_of(3),)))
        assert [one.twin_id for one in await cache.excluded()] == [3]
        relay.has(rival.replaced(NETWORK.account, THIEF, NEW.account, 1000))
        with pytest.raises(RegistryUnavailable, match="has not signed"):
            await cache.excluded()
        assert (view.keys.recovery, view.keys.generation) == (RECOVERY.account, 0)
        assert view.summary(0)["other_recovery_key"]


async def test_another_recovery_key_is_shown_even_if_the_relay_proves_nothing(relay):
    relay.has(FIRST)
    async with site(relay.url) as (_, view):
        relay.has(Keys.first(NETWORK, THIEF).replaced(NETWORK.account, THIEF, NEW.account, 1000))
        await view.source._exchange._keys.ask_rarely(relay.url)  # as after a rejected certificate
        assert view.summary(0)["other_recovery_key"]


async def test_a_program_without_stored_pins_keeps_them_too(relay):
    relay.has(FIRST, Site(1, GOOD.account, "lisbon"), Site(2, GOOD.account))
    async with AsyncExitStack() as stack:
        registry = NetworkRegistry(NETWORK.account, [relay.url])
        stack.push_async_callback(registry.close)
        names = SiteNames(registry, {})
        await registry.excluded()
        assert [await names.resolve("lisbon"), (await registry.get(2)).id] == [1, 2]
        relay.has(SECOND, Site(3, THIEF.account, "lisbon"), Site(2, THIEF.account))
        with pytest.raises(TwinChanged):
            await registry.get(2)
        with pytest.raises(TwinChanged):
            await names.resolve("lisbon")


@pytest.mark.parametrize("announcement", [[], [Naming("lisbon", 1)]])
async def test_follow_names_leads_back_to_the_genuine_holder(relay, announcement):
    relay.has(FIRST, Site(2, THIEF.account, "lisbon"), Naming("lisbon", 2))
    async with site(relay.url) as (cache, view):
        names = SiteNames(cache, {}, follow=True)
        assert await names.resolve("lisbon") == 2
        relay.has(SECOND, Site(1, GOOD.account, "lisbon"), *announcement)
        await view.source.catch_up()
        assert await names.resolve("lisbon") == 1


async def test_a_forged_rename_leaves_no_conflict_and_no_label(relay, monkeypatch):
    async def no_record_yet(name):
        return None

    relay.has(FIRST, lisbon := Site(1, GOOD.account, "lisbon"))
    async with site(relay.url) as (cache, view):
        names = SiteNames(cache, {})
        assert await names.resolve("lisbon") == 1
        change(relay, 1, lisbon._replace(name="forged"), Site(2, THIEF.account, "lisbon"), Naming("lisbon", 2))
        await view.source.catch_up()
        with pytest.raises(TwinChanged):
            await names.resolve("lisbon")
        assert await names.name_of(1) == "forged"
        relay.has(SECOND, lisbon)
        monkeypatch.setattr(cache, "get_by_name", no_record_yet)
        await view.source.catch_up()
        assert names.peek_name(1) != "forged"
        assert await cache.name_pins().accept("lisbon") == []
        await until(names.changes.problems, equals=[])
        assert [await names.resolve("lisbon"), await names.name_of(1)] == [1, "lisbon"]


async def test_a_lookup_that_spans_the_replacement_is_repeated(relay, monkeypatch):
    async def replaced_meanwhile(name):
        monkeypatch.setattr(cache, "get_by_name", get_by_name)
        forged = await get_by_name(name)
        relay.has(SECOND, Site(1, GOOD.account, "lisbon"))
        await view.source.catch_up()
        return forged

    monkeypatch.setattr("rmb_peer.registry.site_names.HURRY_S", NEVER_S)
    relay.has(FIRST, Site(2, THIEF.account, "lisbon"))
    async with site(relay.url) as (cache, view):
        names = SiteNames(cache, {})
        assert await names.resolve("lisbon") == 2
        names.expire_names()
        get_by_name = cache.get_by_name
        monkeypatch.setattr(cache, "get_by_name", replaced_meanwhile)
        with pytest.raises(TwinChanged):
            await names.resolve("lisbon")


PARTNER, ITS_RECOVERY, ITS_NEW = (Ed25519Signer(key_of(number)) for number in (20, 21, 22))
GLOBEX = Partner(PARTNER.account, "globex", "00" * 32)


def guest(twin, name, stated=(1, 1), **fields):
    return Guest(GLOBEX.key, twin, key_of(twin), name, stated, **fields)


def partner_keys(signer):
    keys = Keys.first(PARTNER, ITS_RECOVERY)
    if signer is not PARTNER:
        keys = keys.replaced(PARTNER.account, ITS_RECOVERY, signer.account, 1000)
    proof = json.dumps(sign_fact(signer, keys, Version(1, 1)).to_json())
    return PartnerKeys(
        PARTNER.account, keys.recovery, keys.generation, keys.signing if keys.generation else None, proof
    )


def change(relay, sequence, *facts):
    for fact in facts:
        relay.directory.merge(sign_fact(NETWORK, fact, Version(10, sequence)))


@pytest.mark.parametrize("replaced_by", ["the own network", "the partner"])
@pytest.mark.parametrize("claimant", [1, 2])
async def test_a_full_name_passes_to_no_other_twin_or_key_until_it_is_accepted(relay, replaced_by, claimant):
    relay.has(FIRST, GLOBEX, partner_keys(PARTNER), guest(1, "hq"))
    async with site(relay.url) as (cache, view):
        names = SiteNames(cache, {})
        assert await names.resolve("hq@globex") == 1
        guests = {1: guest(1, "shop"), claimant: guest(claimant, "hq")._replace(account=THIEF.account)}
        if replaced_by == "the partner":
            change(relay, 1, partner_keys(ITS_NEW), *guests.values())
        else:
            relay.has(SECOND, GLOBEX, *guests.values())
        await view.source.catch_up()
        with pytest.raises(TwinChanged, match="twin accept hq@globex"):
            await names.resolve("hq@globex")
        await cache.name_pins().accept("hq@globex")
        assert await SiteNames(cache, {}).resolve("hq@globex") == claimant


@pytest.mark.parametrize("when", ["before", "with the replacement"])
async def test_a_tls_pin_that_was_given_up_stays_ended(relay, tmp_path, when):
    known, pin = KnownTwins.in_folder(tmp_path), f"sha256/{'A' * 43}="
    async with TestServer(web.Application()) as server:
        other = Relay(key_of(9), f"wss://127.0.0.1:{server.port}")
        relay.has(FIRST, other._replace(tls_pin=pin))
        for is_first in (True, False):
            with (trust := RelayTrust([f"{other.name}={pin}"])).applied():
                async with site(relay.url, known) as (_, view):
                    if is_first:
                        assert trust.pins_of(other.name) == [pin]
                        change(relay, 1, *[other] * (when == "before"))
                        await view.source.catch_up()
                        relay.has(SECOND, other)
                        await view.source.catch_up()
                    assert (view.keys.signing, trust.pins_of(other.name)) == (NEW.account, [])
