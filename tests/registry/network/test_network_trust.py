"""What a site believes of a relay, which here is a server with fixed responses."""

from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from rmb_peer.protocol.directory.entry import Version, digest_of
from rmb_peer.protocol.directory.facts import Primary, Relay, Removal, Retirement, Site, sign_fact
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.network.registry import NetworkRegistry
from rmb_peer.registry.network.relays import addresses_of
from rmb_peer.registry.pin_tables import MemoryPinTable
from tests.support.directory import NETWORK, entry, key_of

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
        body = responses.get(request.match_info["path"])
        return web.json_response(body or {"error": "absent", "absent": True}, status=200 if body else 404)

    app = web.Application()
    app.router.add_route("*", "/registry/v1/network/{path:.*}", respond)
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
