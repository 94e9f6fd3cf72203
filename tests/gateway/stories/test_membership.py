"""Problems come and go as a network's sites, relays, keys and partners change."""

import asyncio
import os
from dataclasses import replace

import pytest

from rmb_peer.commands import keys as keys_command
from rmb_peer.commands import twin
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.protocol.identity import Identity
from rmb_peer.registry.known_twins import KNOWN_TWINS
from tests.gateway.stories.steps import (
    WEEK_S,
    address,
    call,
    comes,
    healthy,
    manage,
    paste,
    pop,
    reload,
    restart,
    sites,
    subscribe,
)
from tests.support.named_network import relay_on
from tests.support.network import Network, Site
from tests.support.offers import offered
from tests.support.partners import make_partners, share
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.status_token import TOKEN_FILE
from tests.support.stepped.stories import clock, eventually, story

pytestmark = pytest.mark.slow


async def accept_one_by_one(site, code, start):
    """Wait for two problems with this code. The command of the first must leave the second."""

    def listed():
        return [one for one in site.listed() if one.code == code]

    await eventually(lambda: len(listed()), equals=2)
    first, second = listed()
    await paste(site, first, start)
    await eventually(listed, equals=[second])
    await paste(site, second, start)


@pytest.mark.release
@story
async def test_sites_and_relays_change(network):
    hq, shop, depot = await sites(network, "hq", "shop", "depot")
    await call(hq, "depot", depot)
    await depot.stop()
    await call(hq, "shop", shop)
    await manage(network, "twins", "suspend", "shop")
    await comes(shop, "membership_ended")
    await manage(network, "twins", "resume", "shop")
    await healthy(shop)

    await shop.stop()
    for name in ("shop", "depot"):
        await manage(network, "rename", name, f"old-{name}")
        await (await network.site(name, folder=f"new-{name}")).stop()
    await comes(hq, "name_conflict")
    await accept_one_by_one(hq, "name_conflict", "rmb-peer twin accept")
    await healthy(hq)

    await restart(hq, no_update=True)
    second = await network.relay("second")
    problem = await comes(hq, "relays_not_followed")
    _, file, *root_key = hq.flags(network.folder)
    updated = await run_here(
        twin.main, *offered(problem.cause, "rmb-peer twin update --config", FILE=file)[2:], *root_key
    )
    assert updated.code == 0
    await healthy(hq)

    await second.stop()
    await comes(hq, "relay_disconnected", "warning")
    await second.start()
    await healthy(hq)


@story
async def test_a_working_key_expires(network):
    [hq] = await sites(network, "hq")

    async def rotate(file):
        ended = await run_here(keys_command.main, "rotate", *hq.flags(network.folder), "--out", str(file))
        assert ended.code == 0
        hq.identity = Identity.from_secret(file.read_text().strip(), "ed25519", os.urandom)
        await restart(hq)
        await healthy(hq)

    await rotate(network.folder / "first.key")
    clock().leap(360 * 86400)
    await comes(hq, "working_key_expiring")
    clock().leap(WEEK_S)
    await comes(hq, "working_key_expired")
    await rotate(network.folder / "second.key")


async def partners(network):
    """Return our site, a partner's shared one, and their relays."""
    [hq] = await sites(network, "hq")
    globex = Network(network.folder, network.stack)
    await globex.relay("globex", "--network=globex")
    [depot] = await sites(globex, "depot")
    ours, theirs = network.primary.now, globex.primary.now
    await make_partners(ours, theirs)
    await share(theirs, ours, depot)
    return hq, depot, ours, theirs


@pytest.mark.release
@story
async def test_a_partner_is_not_let_in(network):
    hq, depot, ours, theirs = await partners(network)
    reload(hq, topic_members=("news=hq,*@globex",))
    await subscribe(hq, "news")
    await comes(hq, "topic_without_partner")
    await share(ours, theirs, hq)
    await healthy(hq)

    await depot.send("hq@acme", "prize")
    await comes(hq, "partner_call_denied")
    clock().leap(600)
    await healthy(hq)


@pytest.mark.release
@story
async def test_every_call_to_a_partner_fails(network):
    hq, depot, ours, theirs = await partners(network)
    await share(ours, theirs, hq)

    async def fail_for_a_minute():
        for _ in range(3):
            await depot.send("hq@acme", "price", ret="failed", exp=5)
            assert (await pop(depot, "failed"))["err"]
            await asyncio.sleep(31)

    reload(hq, allow=("depot@globex:price",))
    await asyncio.sleep(10)
    await call(depot, "hq@acme", hq)
    await hq.stop()
    await fail_for_a_minute()
    assert depot.listed() == []
    await hq.start(allow=("depot@globex:prize",))
    await restart(depot)
    await fail_for_a_minute()
    assert (await comes(depot, "calls_failing")).subject == "hq@acme:price"
    reload(hq, allow=("depot@globex:price",))
    await asyncio.sleep(10)
    await call(depot, "hq@acme", hq)
    await healthy(depot)


@pytest.mark.release
@story
async def test_a_registry_without_a_network_is_lost_and_replaced(network):
    server, redis = await network.store("relay")
    port = server_port()

    async def site(folder, relay, **settings):
        store, client = await network.store(folder)
        config = GatewayConfig(
            key_type="ed25519", redis=store.url, relay=(relay.url,), http=address(), status_token_file=TOKEN_FILE
        )
        made = Site(config, store, client)
        network.stack.push_async_callback(made.stop)
        await made.start(**settings)
        return made

    async with relay_on(redis, server.url, network.folder, port=port) as relay:
        hq = await site("hq", relay, name="hq")
        await healthy(hq)
        shop = await site("shop", relay, name="hq")
        await comes(shop, "name_not_registered")
        await restart(shop, name="shop")
        await healthy(shop)
        await call(hq, shop.id, shop)
        depot = await site("depot", relay)
        await call(hq, depot.id, depot)
        await depot.stop()
        await shop.stop()
        await hq.stop()

    await redis.flushall()
    async with relay_on(redis, server.url, network.folder, port=port) as relay:
        await hq.start()
        await healthy(hq)
        for former in (shop, depot):
            newcomer = await site(f"newcomer{former.id}", relay)
            assert newcomer.id == former.id
            await newcomer.stop()
        clock().leap(3600)
        await hq.send([shop.id, depot.id], "price", exp=5)
        await comes(hq, "pins_conflict")
        await accept_one_by_one(hq, "pins_conflict", "rmb-peer twin accept")
        await healthy(hq)
        await hq.stop()

    await redis.flushall()
    async with relay_on(redis, server.url, network.folder) as relay:
        hq.config = replace(hq.config, relay=(relay.url,))
        await hq.start()
        problem = await comes(hq, "pins_reset")
        compared = await site("compared", relay)
        await call(hq, compared.id, compared)
        await compared.stop()
        pins = await hq.redis.hgetall(KNOWN_TWINS)
        await paste(hq, problem, "rmb-peer twin accept --new-address")
        assert await hq.redis.hgetall(KNOWN_TWINS) == pins != {}
        await restart(hq)
        await healthy(hq)
