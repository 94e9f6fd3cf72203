"""A partner that lies in its extract and in its requests. It is a scripted server on loopback."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from relay.directory.addresses import AddressForbidden
from relay.directory.partner_addresses import check_partner_host
from relay.network.partners import importer
from relay.network.partners.extract import Extract
from relay.network.partners.follower import DELAYED
from relay.network.partners.handshake import propose
from relay.network.partners.imports import import_relays
from relay.network.partners.invitations import partnership_of
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import Membership, Relay, Site
from rmb_peer.protocol.directory.partner_facts import Export, Partner
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.invitation import read_invitation
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.runtime.token_bucket import Rate
from tests.support.directory import NETWORK, entry
from tests.support.named_network import named_relay
from tests.support.partners import partner_command, state_with
from tests.support.waiting import PATIENCE_S

RELAY, SITE, OTHER = (Ed25519Signer(bytes([number]) * 32) for number in (1, 2, 3))


def record(version, key=SITE):
    return sign_twin(Twin(7, key.account, frozenset(), None, version), key).to_json()


@pytest.mark.parametrize("host", ["169.254.169.254", "[fe80::1]", "[64:ff9b::a9fe:a9fe]", "100.100.100.200", "127.1"])
def test_no_partner_may_name_these_addresses(host):
    with pytest.raises(AddressForbidden):
        check_partner_host(host, is_private=True)


@pytest.mark.parametrize("host", ["10.0.0.1", "127.0.0.1:8443", "localhost", "[::1]"])
def test_private_addresses_need_the_operators_consent(host):
    check_partner_host(host, is_private=True)
    with pytest.raises(AddressForbidden):
        check_partner_host(host, is_private=False)


@pytest.mark.parametrize("url", ["w\tss://relay.test", "\x01wss://relay.test", "WSS://Relay.test:443/path?query"])
def test_a_relays_url_is_restated_in_its_plain_form(url):
    extract = Extract(relays=[(Version(1, 1), Relay(RELAY.account, url))])
    (restated,) = import_relays(Directory(), Partner(NETWORK.account, "globex", ""), extract).additions
    assert restated.url == "wss://relay.test"


@pytest.mark.slow
async def test_a_dishonest_partner_learns_and_gains_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(importer, "WRITES", Rate(0.001, 3))
    asked, cursors = asyncio.Queue(), count()

    async def extract(request):
        asked.put_nowait(reply := asyncio.get_running_loop().create_future())
        if (page := await reply) is not None:
            return web.json_response(page)
        await (response := web.StreamResponse()).prepare(request)
        with suppress(ConnectionError):
            while True:
                await response.write(b" " * 65536)
                await asyncio.sleep(0)
        return response

    async def respond(page):
        """Send a page, or an endless response, and wait until the relay has dealt with it."""
        async with asyncio.timeout(PATIENCE_S):
            (await asked.get()).set_result(page)
            asked.put_nowait(await asked.get())

    async def send(*entries, twins=(), about=None):
        listed = [one.to_json() for one in (about or entry(about_us, 5), *entries)]
        await respond({"entries": listed, "twins": list(twins), "cursor": str(next(cursors)), "revision": 2})
        return await state_with(acme, NETWORK.account, lambda _: True)

    (app := web.Application()).router.add_post("/{rest:.*}", extract)
    async with TestServer(app) as server, named_relay(tmp_path) as acme:
        own, partners = acme.live.network.key, acme.live.directory.partners
        warehouse, hidden = await acme.join("warehouse", "shops"), await acme.join("hidden")
        ticket = read_invitation((await partner_command(acme, "invite", "globex"))["invitation"]).partner_ticket
        listed = Directory([entry(Relay(RELAY.account, f"ws://127.0.0.1:{server.port}"))])
        proposal = propose(NETWORK, listed, own, ticket, NETWORK.account)
        assert (await acme.claim(OTHER, ticket))[0] == 401
        assert (await acme.request("POST", "/network/partners", proposal | {"key": OTHER.account.hex()}))[0] == 403
        assert [(await acme.request("POST", "/network/partners", proposal))[0] for _ in range(2)] == [200, 200]
        assert (await acme.request("POST", "/network/partners", propose(OTHER, listed, own, ticket, OTHER.account)))[
            0
        ] == 403
        about_us, site = Partner(own, "acme", partnership_of(ticket)), Export(own, 7, SITE.account, "warehouse")

        claims = site, site._replace(twin_id=hidden.id), Site(7, SITE.account), Membership(7, "shops")
        state = await send(*(entry(one, 10) for one in (*claims, Relay(OTHER.account, acme.url))), twins=[record(2)])
        assert (state.not_imported, set(partners.guests)) == ([hidden.id], {7})
        assert "another network" in state.problems[0]
        assert await acme.live.store.holder("warehouse") == warehouse.id
        assert not (await acme.live.store.about_site(7)).groups_of(7)

        await send(entry(site, 10), twins=[record(1)])
        assert "does not descend" in (await send(entry(site, 10), twins=[record(3, OTHER)])).problems[0]
        assert (await acme.app.network.links.records.signed(7)).to_json() == record(2)
        old_end = entry(about_us._replace(invitation="00" * 32, is_active=False), 99)
        assert "present partnership" in (await send(about=old_end)).error
        assert "may have" in (await send(*[entry(site, 10)] * 300)).error
        await respond(None)
        await state_with(acme, NETWORK.account, lambda state: "sent more than" in state.error)
        assert partners.is_active(NETWORK.account)

        shared = []
        for sequence, is_shared in (
            (11, False),
            (10, True),
            (12, True),
            (13, False),
            (14, True),
            (15, False),
            (16, True),
        ):
            state = await send(entry(site._replace(is_shared=is_shared), sequence))
            shared.append(partners.guests[7].is_shared)
        assert shared == [False, False, True, False, True, False, False]  # the second is a replay, the last too many
        assert DELAYED in state.problems

        await partner_command(acme, "share", "globex", "warehouse")
        path, body = f"/network/partners/{NETWORK.account.hex()}/extract", {"cursor": "", "wait": 0, "entries": []}
        body["not_imported"] = [hidden.id]
        _, page = await acme.request("POST", path, body, key=RELAY)
        assert [one["id"] for one in page["twins"]] == [warehouse.id]
        assert {one["key"].partition("/")[0] for one in page["entries"]} == {"partner", "relay", "export"}
        assert (await acme.request("POST", path, body, key=OTHER))[0] == 401
        for route in (f"/twins/{hidden.id}", f"/network/sites/{hidden.id}", "/network/entries?channel=all", "/changes"):
            assert (await acme.request("GET", route, key=RELAY))[0] == 401
        await partner_command(acme, "end", "globex")
        _, page = await acme.request("POST", path, body, key=RELAY)
        assert ([one["key"] for one in page["entries"]], page["twins"]) == ([f"partner/{NETWORK.account.hex()}"], [])
        while not asked.empty():
            asked.get_nowait().cancel()
