"""Problems of a network's relays and sites come and go."""

import asyncio
import re
import time

import pytest
from websockets.exceptions import InvalidStatus

from relay.directory.contacts import OUTDATED_S
from relay.directory.takeovers import QUIET_S, REPEATS
from relay.directory.vanished import AFTER_S
from relay.network.peer_state import DROPPED_KEEP_S
from rmb_peer.protocol.directory.facts import Membership
from tests.relay.network.test_returned_entries import give_back, lost
from tests.support.offers import offered
from tests.support.ports import server_port
from tests.support.relay import receive, request, send
from tests.support.relay_problems import machine
from tests.support.stepped.stories import clock, eventually, story

pytestmark = pytest.mark.slow


async def two_relays(network):
    first = await machine(network, "first", "--network=acme")
    return first, await machine(network, "second", joins=first)


async def copied(relay, site):
    await eventually(lambda: relay.now.app.network.registry.get(site.id))


@pytest.mark.release
@story
async def test_relays_stop_move_and_are_replaced(network):
    first, second = await two_relays(network)
    office, shop = await first.now.join("office"), await first.now.join("shop")
    await copied(second, shop)
    await second.now.publish(shop, version=2)
    await first.is_healthy()

    await second.stop()
    await first.shows("network_relay_silent")
    async with first.now.client(office) as client:
        await send(client, request(office.id, shop.id, "waits"))
        await first.shows("network_relay_silent", "remote_relay_failing")
    remedies = await first.remedies()
    await second.start()
    await first.paste("rmb-relay federation retry", remedies)
    await first.is_healthy()
    async with second.now.client(shop) as client:
        assert (await receive(client)).uid == "waits"

    await first.stop()
    await second.shows("network_primary_silent")
    await second.stop()
    second.port = server_port()
    await second.start()
    await second.shows("network_primary_silent", "network_entry_wrong")
    await first.start()
    await second.is_healthy()

    await first.run(f"relays remove {second.name}")
    await second.shows("network_relay_removed", "not_ready")
    await second.stop()
    replacement = await machine(network, "replacement", joins=first)
    await replacement.is_healthy()
    await first.is_healthy()

    gone = await machine(network, "gone", joins=first)
    await gone.stop()
    await replacement.stop()
    await first.shows("network_relay_silent", "network_relay_silent")
    assert "relays remove" not in await first.remedies()
    await first.run(f"relays remove {gone.name}")
    await first.shows("network_relay_silent")
    await replacement.start()
    await first.is_healthy()


@pytest.mark.release
@story
async def test_a_promoted_relay_has_missed_a_change(network):
    first, second = await two_relays(network)
    await copied(second, faro := await first.now.join("faro"))
    await second.stop()
    await first.run("rename faro lagos")
    await first.stop()
    await second.start()
    await second.shows("network_primary_silent")
    assert (await second.remedies()).startswith("This ends by itself")
    await second.run("promote")
    lagos = await second.now.join("lagos")
    await first.start()
    await second.shows("network_changes_dropped", "network_name_lost")
    await second.paste("rmb-relay rename", NAME="tavira")
    _, listed, _ = await second.now.command("sites")
    assert re.search(rf"(?ms)^lagos +{lagos.id} .*^tavira +{faro.id} ", listed), listed
    await second.shows("network_changes_dropped")
    clock().leap(DROPPED_KEEP_S)
    await second.is_healthy()
    await first.is_healthy()


@pytest.mark.release
@story
async def test_a_site_is_removed_while_a_restore_has_lost_it(network):
    first, second = await two_relays(network)
    await first.run(f"backup {network.folder}/backup")
    for name in ("shop", "depot", "office"):
        await copied(second, await first.now.join(name))
    await second.stop()
    await first.stop()
    await first.now.redis.flushall()
    await first.run(f"restore {network.folder}/backup")
    await first.start()
    for name in ("shop", "depot", "office"):
        await first.run(f"remove {name}", code=1)
    await second.start()
    for left, start in ((3, "rmb-relay remove"), (2, "rmb-relay twins resume"), (1, "rmb-relay remove")):
        await first.shows(*["network_removal_unconfirmed"] * left)
        await first.paste(start)
    await first.is_healthy()


@story
async def test_only_a_gateway_that_stays_away_without_closing_has_vanished(network):
    relay = await machine(network, "acme", "--network=acme")
    killed, gone, closed, script, back, cut = [await relay.now.join(f"site{number}") for number in range(6)]
    for site, session in ((killed, None), (gone, None), (script, "once"), (back, None)):
        (await relay.now.client(site, session)).transport.abort()
    for site, session in ((closed, None), (back, None), (killed, "standby")):
        async with relay.now.client(site, session):
            pass
    async with relay.now.client(cut):
        await asyncio.sleep(10)
        await relay.stop()
    await relay.start()
    await relay.is_healthy()
    clock().leap(AFTER_S)
    await relay.shows("network_site_vanished")
    assert sorted(re.findall(r"site\d", relay.now.app.network.monitor.notices[0].text)) == ["site0", "site1"]
    await relay.run("remove site1")
    async with relay.now.client(killed):
        await relay.is_healthy()


@pytest.mark.release
@story
async def test_an_outdated_site_is_rejected_and_named(network):
    relay = await machine(network, "acme", "--network=acme")

    async def reject(name):
        client = relay.now.client(await relay.now.join(name))
        client.user_agent_header = "rmb-peer/0.10.0 (directory, partners)"
        with pytest.raises(InvalidStatus) as rejected:
            await client
        assert b"upgrade to 0.11.0 or later" in rejected.value.response.body
        await relay.shows("network_site_outdated")
        assert re.search(rf"sites: {name} \(last \d+ s ago\)\.", relay.now.app.network.monitor.notices[0].text)

    await reject("shop")
    clock().leap(OUTDATED_S)
    await relay.is_healthy()
    await reject("depot")
    rejected_s = time.time()
    await relay.run("remove depot")
    await relay.is_healthy()
    assert time.time() - rejected_s < OUTDATED_S / 2


@pytest.mark.release
@story
async def test_the_keys_of_a_site_and_of_the_network_are_used_elsewhere(network):
    relay = await machine(network, "acme", "--network=acme")
    shop = await relay.now.join("shop")
    for _ in range(REPEATS):
        async with relay.now.client(shop) as original, relay.now.client(shop):
            await original.wait_closed()
            await asyncio.sleep(10)
    await relay.shows("network_site_cloned")
    clock().leap(QUIET_S)
    await relay.is_healthy()

    await give_back(relay.now, await lost(relay.now, Membership(shop.id, "admins")))
    await relay.shows("network_foreign_changes")
    outdated = offered(await relay.remedies(), "rmb-relay history --acknowledge")
    await give_back(relay.now, await lost(relay.now, Membership(shop.id, "owners")))
    await relay.run(" ".join(outdated[1:]), code=1)
    await relay.shows("network_foreign_changes")
    await relay.paste("rmb-relay history --acknowledge")
    await relay.is_healthy()
