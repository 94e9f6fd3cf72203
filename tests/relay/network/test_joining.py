"""A relay with `--network`: how sites join, and whom it admits."""

import asyncio
from functools import partial

import aiohttp
import pytest

from relay.start_failed import StartFailed
from relay.store import keys
from rmb_peer.protocol.directory.facts import NEW_ID_MIN, Site
from tests.support.hosted_registry import signer
from tests.support.named_network import Member, named_relay, relay_on
from tests.support.services import valkey

pytestmark = pytest.mark.slow


@pytest.fixture
async def acme(tmp_path):
    async with named_relay(tmp_path) as relay:
        yield relay


async def test_an_invitation_gives_id_name_and_groups_and_a_member_needs_no_ticket(acme):
    porto = await acme.join("porto", "shops", "north")
    part = await acme.live.store.about_site(porto.id)
    assert porto.id >= NEW_ID_MIN
    assert (part.name_of(porto.id), part.groups_of(porto.id)) == ("porto", ["north", "shops"])
    assert await acme.claim(porto.signer, None) == (200, {"id": porto.id})
    async with acme.client(porto) as client:
        await (await client.ping())
    assert (await acme.request("GET", "/twins", key=porto.signer))[0] == 200
    async with aiohttp.request("GET", f"http://{acme.name}/.well-known/rmb") as response:
        assert (await response.json())["network"] == {"name": "acme", "key": acme.live.network.key.hex()}
    address = await acme.invite("--address")
    assert (address.ticket, address.network_key) == (None, acme.live.network.key)
    assert acme.live.is_primary
    assert [relay.url for relay in acme.live.directory.relays.values()] == [acme.url]


async def test_one_of_several_accounts_gets_a_single_use_invitation(acme):
    ticket, keys = (await acme.invite("--for", "porto", "--once")).ticket, [signer(name) for name in "abc"]
    answers = await asyncio.gather(*(acme.claim(key, ticket) for key in keys * 2))
    assert sorted(status for status, _ in answers) == [200, 201, 401, 401, 401, 401]
    [(_, entry)] = (await acme.live.store.page("sites", 0)).numbered
    assert entry.place == Site(await acme.live.store.holder("porto"), b"").place


@pytest.mark.release
async def test_a_shared_invitation_gives_its_groups_to_all_and_its_name_only_to_the_first(acme):
    ticket = (await acme.invite("--for", "kiosk", "--reusable", "--group", "shops")).ticket
    first = (await acme.claim(signer("a"), ticket))[1]["id"]
    assert await acme.live.store.holder("kiosk") == first
    await acme.command("remove", "kiosk")
    assert await acme.live.store.holder("kiosk") is None
    second = (await acme.claim(signer("b"), ticket))[1]["id"]
    part = await acme.live.store.about_site(second)
    assert (part.name_of(second), part.groups_of(second)) == (None, ["shops"])
    assert (await acme.claim(signer("a"), ticket))[1]["deleted"] is True

    assert "sites that have joined stay" in (await acme.command("invite", "--revoke", "kiosk"))[1]
    assert (await acme.claim(signer("c"), ticket))[0] == 401
    member = Member(second, signer("b"))
    assert (await acme.publish(member))[0] == 201
    async with acme.client(member) as client:
        await (await client.ping())


@pytest.mark.release
async def test_a_name_is_given_once(acme):
    late = await acme.invite("--for", "porto", "--once")
    await acme.join("porto", "shops")
    status, body = await acme.claim(signer("late"), late.ticket)
    assert (status, "has got the name porto" in body["error"]) == (403, True)
    for words, reason in {
        ("--for", "Porto"): "has the name porto",
        ("--for", "shops"): "is the name of a group",
        ("--group", "porto"): "is the name of a site",
        ("--for", "faro", "--group", "faro"): "give them different names",
    }.items():
        code, out, errors = await acme.command("invite", *words)
        assert (code, out, reason in errors) == (1, "", True), errors


async def test_a_used_invitation_stays_used_when_only_the_directory_remembers_it(acme):
    ticket = (await acme.invite("--once")).ticket
    await acme.claim(signer("a"), ticket)
    await acme.redis.delete(keys.INVITED_ONCE)
    status, body = await acme.claim(signer("b"), ticket)
    assert (status, "has been used" in body["error"]) == (401, True)


async def test_a_stranger_gets_no_id_and_its_invitation_shows_it_only_names(acme):
    porto, ticket, stranger = await acme.join("porto"), (await acme.invite()).ticket, signer("stranger")
    status, body = await acme.claim(stranger, None)
    assert (status, "needs an invitation" in body["error"]) == (401, True)
    for key in (None, stranger):
        assert (await acme.request("GET", f"/twins/{porto.id}", key=key, ticket=ticket))[0] == 401
        assert (await acme.request("GET", "/names/faro", key=key, ticket=ticket))[0] == 404
        assert (await acme.request("GET", "/names/faro", key=key, ticket="wrong"))[0] == 401
    for twin_id in (porto.id, 7):
        assert (await acme.publish(Member(twin_id, stranger), version=2))[0] == 403


@pytest.mark.release
async def test_a_network_is_open_only_while_its_operator_says_so(tmp_path):
    async with valkey(tmp_path) as (server, redis):
        start = partial(relay_on, redis, server.url, tmp_path)
        async with start("--network", "acme", "--tls", "off", "--admission", "open") as relay:
            assert (await relay.claim(signer("a"), None))[0] == 201
            porto = await relay.join("porto")
            assert await relay.live.store.holder("porto") == porto.id
        async with start() as relay:
            assert (await relay.claim(signer("b"), None))[0] == 401
            assert (await relay.request("GET", "/twins"))[0] == 401
            assert (await relay.request("GET", "/twins", key=porto.signer))[0] == 200
        for flags, reason in {("--network", "globex"): "network acme", ("--registry", "none"): "--registry"}.items():
            with pytest.raises(StartFailed, match=reason):
                async with start(*flags):
                    pass
