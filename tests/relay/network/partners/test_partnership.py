"""Two networks become partners, share sites, and part."""

from contextlib import AsyncExitStack

import pytest

from relay.network.partners.extract import SITES_PER_PAGE
from rmb_peer.protocol.directory.facts import Membership, Site, Suspension
from tests.support.named_network import Member, named_relay, relay_on
from tests.support.partners import make_partners, partner_command, partner_networks, share, state_with
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.release
async def test_a_shared_site_is_known_only_to_shared_sites_and_only_until_the_end(tmp_path):
    async with partner_networks(tmp_path) as (acme, globex):
        warehouse, purchasing = await acme.join("warehouse"), await globex.join("purchasing")
        path, partners = f"/network/sites/{warehouse.id}", globex.live.directory.partners
        await share(acme, globex, warehouse)
        assert partners.full_name(warehouse.id) == "warehouse@acme"
        assert (await globex.app.network.links.records.signed(warehouse.id)).twin.account == warehouse.signer.account
        status, body = await globex.request("GET", path, key=purchasing.signer)
        assert (status, body["absent"]) == (404, True)
        assert "rmb-relay partner share acme" in body["error"]

        await share(globex, acme, purchasing)
        status, body = await globex.request("GET", path, key=purchasing.signer)
        assert (status, body["twin"]["id"], body["named"]) == (200, warehouse.id, False)
        assert (await globex.request("GET", f"/twins/{warehouse.id}", key=purchasing.signer))[0] == 404
        assert (await globex.request("GET", f"/twins/{purchasing.id}", key=warehouse.signer))[0] == 401

        await partner_command(acme, "end", "globex")
        await until(lambda: not partners.is_active(acme.live.network.key))
        assert "has ended" in (await globex.request("GET", path, key=purchasing.signer))[1]["error"]


@pytest.mark.release
async def test_invitations_groups_pages_and_a_new_beginning(tmp_path):
    async with (
        named_relay(tmp_path / "acme", tls="own") as acme,
        named_relay(tmp_path / "globex", tls="own", network="globex") as globex,
    ):

        async def rejects(relay, reason, *words):
            code, _, errors = await relay.command("partner", *words)
            assert (code, reason in errors) == (1, True), errors

        revoked = (await partner_command(acme, "invite", "globex"))["invitation"]
        await partner_command(acme, "end", "globex")
        await rejects(globex, "revoked", "join", revoked)
        await rejects(globex, "for a site", "join", (await acme.invite()).text())
        text = (await partner_command(acme, "invite", "globex"))["invitation"]
        await rejects(acme, "from this network", "join", text)
        await rejects(acme, "must run `rmb-relay partner join` first", "share", "globex", "7")
        await rejects(globex, "join - < FILE", "join", "globex.txt")
        await rejects(globex, "name of this network", "join", text, "--name", "globex")
        assert [(await partner_command(globex, "join", text))["changed"] for _ in range(2)] == [True, False]
        await rejects(acme, "partner already", "invite", "globex")
        details = (await acme.command("partner", "list", "globex"))[1]
        assert acme.live.network.key.hex() in details and globex.live.network.key.hex() in details

        ids = range(32, 32 * (SITES_PER_PAGE + 11), 32)  # all in one part, which exceeds a page
        await acme.live.writer.add(
            *(fact for one in ids for fact in (Site(one, one.to_bytes(32)), Membership(one, "shops")))
        )
        await partner_command(acme, "share", "globex", "shops")
        partners, key = globex.live.directory.partners, acme.live.network.key
        await until(lambda: partners.shared_by(key) == set(ids))
        await acme.live.writer.add(Site(32, (32).to_bytes(32), "porto"), Suspension(64), Membership(96, "shops", False))
        await until(lambda: partners.shared_by(key) == set(ids) - {64, 96} and partners.label(32) == "porto@acme")

        await partner_command(globex, "end", "acme")
        await until(lambda: not acme.live.directory.partners.is_active(globex.live.network.key))
        await rejects(globex, "has ended", "join", text)
        await make_partners(acme, globex)
        await share(acme, globex, Member(128, None))
        assert partners.shared_by(key) == {128}


async def test_both_sides_learn_of_an_id_that_is_taken(tmp_path):
    async with partner_networks(tmp_path) as (acme, globex):
        await acme.live.writer.add(Site(7, bytes([1]) * 32))
        await globex.live.writer.add(Site(7, bytes([2]) * 32))
        await partner_command(acme, "share", "globex", "7")
        await state_with(globex, acme.live.network.key, lambda state: state.not_imported == [7])
        await state_with(acme, globex.live.network.key, lambda state: state.not_imported_there == [7])
        assert not globex.live.directory.partners.guests


@pytest.mark.release
async def test_the_link_survives_a_move_and_a_promotion(tmp_path):
    async with valkey(tmp_path) as (server, redis), AsyncExitStack() as first:
        flags = "--network", "acme", "--tls", "off"
        globex = await first.enter_async_context(named_relay(tmp_path / "globex", network="globex"))
        async with named_relay(tmp_path / "second", join=await globex.invite("--relay")) as second:
            async with relay_on(redis, server.url, tmp_path, *flags) as acme:
                await make_partners(acme, globex)
                await share(acme, second, warehouse := await acme.join("warehouse"))
            await first.aclose()
            assert (await second.command("promote"))[0] == 0
            async with relay_on(redis, server.url, tmp_path, *flags) as moved:
                assert (await moved.publish(warehouse, version=2))[0] == 200
                await until(lambda: second.live.directory.partners.guests[warehouse.id].record == 2)
                assert (await second.app.network.links.records.signed(warehouse.id)).twin.version == 2
