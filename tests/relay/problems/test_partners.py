"""Problems of partnerships come and go."""

import asyncio
import json

import aiohttp
import pytest

from relay.federation.outbound.sender_pool import IDLE_S
from relay.network.status import PARTNER_PROBLEMS_SHOWN
from rmb_peer.protocol.directory.facts import Membership, Site
from rmb_peer.protocol.directory.partner_facts import SHARED_MAX
from rmb_peer.runtime.problem_levels import wakes
from tests.support.directory import key_of
from tests.support.offers import offered
from tests.support.partners import make_partners, share
from tests.support.ports import server_port
from tests.support.relay import request, send
from tests.support.relay_problems import machine
from tests.support.status_token import BEARER
from tests.support.stepped.stories import eventually, story

pytestmark = pytest.mark.release


async def partners(network):
    acme = await machine(network, "acme", "--network=acme")
    globex = await machine(network, "globex", "--network=globex")
    await make_partners(acme.now, globex.now)
    return acme, globex


@story
async def test_a_partner_stops_throttles_and_cannot_be_reached(network):
    acme, globex = await partners(network)
    await share(acme.now, globex.now, shop := await acme.now.join("shop"))
    await share(globex.now, acme.now, plant := await globex.now.join("plant"))
    await acme.is_healthy()

    await globex.stop()
    await acme.shows("partner_down")
    assert "rmb-relay" not in await acme.remedies()
    async with acme.now.client(shop) as client:
        await send(client, request(shop.id, plant.id))
        await acme.shows("partner_down", "partner_outbox_stuck")
        remedies = await acme.remedies()
        await acme.run("federation pause 127.0.0.1:1")  # an unrelated outbox
        await globex.start("--partner-rate=2")
        await acme.paste("rmb-relay federation retry", remedies)
        await acme.is_healthy()

        outbox = offered(remedies, "rmb-relay federation retry")[3]
        await acme.run(f"federation pause {outbox}")
        await asyncio.sleep(5)
        await send(client, request(shop.id, plant.id, "paused"))
        await acme.shows("partner_outbox_stuck")
        await acme.paste("rmb-relay federation resume")
        await acme.is_healthy()
        _, listed, _ = await acme.now.command("federation", "list")
        assert [line.split()[0] for line in listed.splitlines() if "paused" in line] == ["127.0.0.1:1"]

        for number in range(100):
            await send(client, request(shop.id, plant.id, str(number)))
        await acme.shows("partner_outbox_late")
        await acme.is_healthy()

    await acme.stop()
    await acme.start(f"--listen=127.0.0.1:{server_port()}")  # not the port of its --domain
    await acme.shows("partner_one_way")
    await acme.stop()
    await acme.start()
    await acme.is_healthy()
    await globex.is_healthy()


@story
async def test_a_partner_ends_the_partnership_while_the_primary_is_down(network):
    acme, globex = await partners(network)
    await globex.run(f"recovery-key {network.folder}/recovery.key")
    await eventually(lambda: acme.now.live.directory.partners.keys_of(globex.now.live.network.key).recovery)
    await share(acme.now, globex.now, await acme.now.join("shop"))
    await share(acme.now, globex.now, await acme.now.join("depot"))
    second = await machine(network, "second", joins=acme)
    await eventually(lambda: len(globex.now.live.directory.partners.relays[acme.now.live.network.key]), equals=2)
    await acme.stop()
    await globex.run("partner end acme")
    await second.shows("network_primary_silent", "partner_data_unused")
    await acme.start()
    await second.shows("partner_may_resume")
    remedies = await second.remedies()
    await acme.paste("rmb-relay partner unshare", remedies, SITE="depot")
    await acme.shows("partner_may_resume")  # the shop's share is left
    await acme.paste("rmb-relay partner end", remedies)
    await second.is_healthy()
    await acme.is_healthy()


@story
async def test_a_shared_site_has_a_used_id_or_exceeds_the_limit(network):
    acme, globex = await partners(network)
    await acme.now.live.writer.add(Site(7, key_of(1), "shop"))  # a network that has adopted a registry has small ids
    await globex.now.live.writer.add(Site(7, key_of(2), "plant"))
    await acme.run("partner share globex shop")
    await globex.shows("partner_ids_used_here")
    await acme.shows("partner_ids_used_there")
    await acme.run("remove shop")
    await acme.now.join("shop", "shops")
    await acme.run("partner share globex @shops")
    await globex.is_healthy()
    await acme.is_healthy()

    await share(acme.now, globex.now, await acme.now.join("depot"))
    more = range(100, 100 + SHARED_MAX - 1)
    await acme.now.live.writer.add(*(Site(one, one.to_bytes(32)) for one in more))
    await acme.now.live.writer.add(*(Membership(one, "shops") for one in more))
    await acme.shows("partner_export_limit")
    await acme.paste("rmb-relay partner unshare", SITE="depot")
    await acme.is_healthy()
    _, listed, _ = await acme.now.command("partner", "list")
    assert "@shops" in listed


@story
async def test_more_partners_stop_than_the_status_lists(network):
    acme = await machine(network, "acme", "--network=acme")
    for number in range(PARTNER_PROBLEMS_SHOWN + 1):
        partner = await machine(network, f"p{number}", f"--network=partner-{number}")
        await make_partners(acme.now, partner.now)
        await partner.stop()
        await partner.server.kill()
    listed = ["partner_down"] * PARTNER_PROBLEMS_SHOWN
    await acme.shows(*listed, "partner_more_problems")
    await acme.run("partner end partner-0")
    await acme.shows(*listed)


@story
async def test_an_outage_wakes_from_its_first_message_until_it_ends(network):
    acme, globex = await partners(network)
    await share(acme.now, globex.now, shop := await acme.now.join("shop"))
    await share(globex.now, acme.now, plant := await globex.now.join("plant"))
    await globex.stop()
    await acme.shows("partner_down")
    assert not wakes("partner_down", "error")
    async with acme.now.client(shop) as client:
        await send(client, request(shop.id, plant.id))
        await acme.shows("partner_down", "partner_outbox_stuck")
        async with aiohttp.request(
            "GET", f"http://{acme.now.app.admin_address}/page/events", headers=BEARER
        ) as response:
            tables = json.loads((await response.content.readline()).removeprefix(b"data: "))["tables"]
        (queues,) = (table for table in tables if table["title"] == "Queues for other relays")
        assert queues["rows"][0][0]["text"].startswith("partner globex (")
    await asyncio.sleep(IDLE_S + 300)
    _, listed, _ = await acme.now.command("partner", "list", "--json")
    assert json.loads(listed)[0]["waiting"] == 0
    await acme.shows("partner_down", "partner_outbox_stuck")
    await globex.start()
    await acme.is_healthy()
    await globex.stop()
    await acme.shows("partner_down")
