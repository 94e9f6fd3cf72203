"""What a site believes of a relay, which here is a server with fixed responses."""

import asyncio
import base64
from contextlib import asynccontextmanager
from itertools import count

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from rmb_peer.protocol.directory.entry import Version, digest_of
from rmb_peer.protocol.directory.facts import Primary, Relay, Removal, Retirement, Site, sign_fact
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry import copies
from rmb_peer.registry.errors import AccountDeleted, RegistryUnavailable, TwinChanged
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.network import exchange
from rmb_peer.registry.network.registry import NetworkRegistry
from rmb_peer.registry.network.relays import addresses_of
from rmb_peer.registry.network.stored import StoredDirectory
from rmb_peer.registry.pin_tables import MemoryPinTable
from rmb_peer.runtime.network.relay_trust import RelayTrust
from tests.support.directory import NETWORK, entry, key_of
from tests.support.network_views import lone_copy
from tests.support.waiting import PATIENCE_S

PORTO, OTHER = Ed25519Signer(key_of(1)), Ed25519Signer(key_of(2))
SITE = entry(Site(7, PORTO.account, "porto"))
PRIMARY = entry(Primary("acme", key_of(1)))


def about(site=SITE, key=PORTO):
    record = sign_twin(Twin(7, key.account, frozenset(["example.org"]), None, 1), key)
    return {"entries": [site.to_json()] if site else [], "twin": record.to_json(), "named": True}


def holding(*entries):
    return {
        "digests": {"feed": "f", "next": 1, "digests": {"all": digest_of(entries)}},
        "entries": {"feed": "f", "next": 1, "more": False, "entries": [one.to_json() for one in entries], "added": 0},
    }


@asynccontextmanager
async def relay(responses, posted=None):
    async def respond(request):
        if request.method == "POST":
            posted.extend((await request.json())["entries"])
        body = responses.get(request.match_info["path"].removeprefix("network/"), {"error": "absent", "absent": True})
        body = body() if callable(body) else body
        return web.json_response(body, status=404 if "absent" in body else 200)

    app = web.Application()
    app.router.add_route("*", "/registry/v1/{path:.*}", respond)
    async with TestServer(app) as server:
        yield f"ws://127.0.0.1:{server.port}"


@asynccontextmanager
async def client(*urls):
    registry = NetworkRegistry(NETWORK.account, urls)
    try:
        yield registry
    finally:
        await registry.close()


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (about(key=OTHER), "another account than the directory lists"),
        (about(None), "without the entry"),
        (about(sign_fact(OTHER, Site(7, OTHER.account), Version(1, 1)), OTHER), "has not signed"),
        (about(entry(Site(8, PORTO.account))), "served site 8"),
    ],
)
async def test_a_record_needs_the_signed_entry_of_its_site(response, reason):
    async with relay({"sites/7": response}) as url, client(url) as registry:
        with pytest.raises(RegistryUnavailable, match=reason):
            await registry.get(7)


async def test_a_name_comes_from_the_latest_entry_that_was_seen():
    responses = {"names/faro": about(), "names/porto": about(), "sites/7": about()}
    async with relay(responses) as url, client(url) as registry:
        assert (await registry.get_by_name("faro"), (await registry.get_by_name("porto")).id) == (None, 7)
        responses["sites/7"] = about(entry(Site(7, PORTO.account, "oporto"), 2))
        assert await registry.name_of(7) == "oporto"
        assert await registry.get_by_name("porto") is None


async def test_a_key_that_was_pinned_for_an_address_stays_in_force_after_a_move():
    known = KnownTwins(MemoryPinTable(), MemoryPinTable())
    async with relay({"sites/7": about()}) as old, relay({"sites/7": about()}) as new:
        await known.under([old.removeprefix("ws://")]).note(Twin(7, OTHER.account, frozenset(), None, 1), None)
        for url in (old, new):
            async with client(url) as registry:
                registry.remember(known)
                with pytest.raises(TwinChanged, match="twin accept 7"):
                    await registry.get(7)


async def test_another_relay_is_asked_for_what_one_lacks_and_only_that_is_posted():
    removal, posted = entry(Removal(9, (key_of(9),))), []
    async with (
        relay(holding(PRIMARY), posted) as behind,
        relay(holding(PRIMARY, removal) | {"sites/7": about()}) as ahead,
        client(behind, ahead) as registry,
    ):
        assert (await registry.get(7)).account == PORTO.account
        assert [one.twin_id for one in await registry.excluded()] == [9]
        assert [one.twin_id for one in await registry.excluded()] == [9]
    assert posted == [removal.to_json()]


def test_the_primary_is_asked_first_and_a_retired_relay_never():
    facts = (
        Relay(key_of(2), "wss://b.example.org"),
        Relay(key_of(1), "wss://a.example.org", aliases=("inner.example.org",)),
        Relay(key_of(3), "wss://c.example.org"),
        Retirement(key_of(3)),
    )
    configured = [f"wss://{name}.example.org" for name in ("c", "unlisted", "inner")]
    found = addresses_of(configured, Directory([PRIMARY, *map(entry, facts)]))
    assert [address.url for address in found] == [
        f"wss://{name}.example.org" for name in ("inner", "a", "b", "unlisted")
    ]


@pytest.mark.parametrize("fault", ["forged", "endless"])
async def test_one_relay_cannot_keep_the_site_from_comparing_with_another(fault, monkeypatch):
    monkeypatch.setattr(copies, "PATIENCE_S", 0.05)
    monkeypatch.setattr(exchange, "PAGES_MAX", 10**9)
    removal, first = entry(Removal(9, (key_of(9),))), holding(PRIMARY)
    if fault == "forged":
        first = holding(sign_fact(OTHER, Primary("acme", key_of(1)), Version(1, 1)))
    else:
        pages, page = count(1), first["entries"]
        first["entries"] = lambda: page | {"next": next(pages), "more": True}
        first["digests"]["digests"]["all"] += 1
    async with relay(first, []) as bad, relay(holding(PRIMARY, removal)) as good, client(bad, good) as registry:
        assert [one.twin_id for one in await asyncio.wait_for(registry.excluded(), PATIENCE_S)] == [9]


async def test_a_feed_that_always_has_more_and_never_advances_is_left():
    stuck = holding(PRIMARY) | {"changes": {"feed": "f", "next": 1, "twins": [], "more": True}}
    async with relay(stuck) as url, client(url) as registry:
        with pytest.raises(RegistryUnavailable, match="does not end"):
            await registry._changes._page(None)


@pytest.mark.parametrize("removed", [None, OTHER, PORTO], ids=["unsigned", "another's", "own"])
async def test_only_a_signed_removal_tells_a_site_that_it_was_removed(removed):
    entries = [entry(Removal(7, (removed.account,))).to_json()] if removed else []
    claim = {"error": "deleted", "absent": True, "deleted": True, "entries": entries}
    async with relay({f"accounts/{PORTO.account.hex()}": claim, "digests": claim}) as url, client(url) as registry:
        with pytest.raises(AccountDeleted if removed is PORTO else RegistryUnavailable):
            await registry.get_by_account(PORTO.account)


async def test_a_stolen_tls_key_cannot_outlast_a_newly_configured_pin():
    stolen, new, newest = ("sha256/" + base64.b64encode(key_of(number)).decode() for number in (1, 2, 3))
    stored = StoredDirectory(MemoryPinTable(), NETWORK.account)

    async def pins_after_run(configured, listed, sequence):
        with (trust := RelayTrust([f"a.example.org={configured}"])).applied():
            copy = lone_copy()
            view = copy.view
        view.listeners.append(lambda facts: trust.learn(view.directory.relays.values()))
        copy.store_in(stored)
        await copy.prepare()
        await copy.add([entry(Relay(key_of(1), "wss://a.example.org", listed), sequence)])
        await copy.confirm(["all"], "f", 1)
        return set(trust.pins_of("a.example.org"))

    assert await pins_after_run(stolen, stolen, 1) == {stolen}
    for _ in range(2):  # the thief confirms the old copy
        assert await pins_after_run(new, stolen, 1) == {new}
    for _ in range(2):
        assert await pins_after_run(new, newest, 2) == {newest}
