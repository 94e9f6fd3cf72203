"""Durable messages for a site that will never respond end with an error, without waiting for `keep`."""

from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
import pytest_asyncio

from rmb_peer.durable.keys import AWAITED_DEADLINES, STATE_PREFIX
from tests.integration.test_network_groups import Network
from tests.integration.test_partner_names import WAREHOUSE, run
from tests.support.named_network import named_relay, relay_on
from tests.support.partners import make_partners
from tests.support.ports import server_port
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def net(tmp_path_factory):
    folder, port = tmp_path_factory.mktemp("departed"), server_port()
    async with named_relay(folder / "acme") as acme, valkey(folder) as (server, redis), AsyncExitStack() as stack:
        online = await stack.enter_async_context(AsyncExitStack())

        async def start():
            flags = ("--network", "globex", "--tls", "off")
            return await online.enter_async_context(relay_on(redis, server.url, folder, *flags, port=port))

        await make_partners(acme, globex := await start())
        ours, theirs = Network(globex, folder, stack), Network(acme, folder, stack)
        purchasing, faro = await ours.site("purchasing"), await ours.site("faro")
        await theirs.site("warehouse", "--allow", "*@globex:*")
        await run(ours, "partner", "share", "acme", "purchasing")
        await run(theirs, "partner", "share", "globex", "warehouse")
        await until(lambda: all(relay.live.directory.partners.guests for relay in (acme, globex)))
        yield SimpleNamespace(ours=ours, purchasing=purchasing, faro=faro, start=start, stop=online.aclose)


async def deliver(place, destination):
    await place.push(destination, cmd="stock.set", keep=3600, exp=3600, ret="outcome")
    await until(lambda: place.redis.exists(AWAITED_DEADLINES))


async def error_at(place):
    error = (await place.pop("outcome"))["err"]
    return f"{error['code']} {error['message']}"


@pytest.mark.release
async def test_a_delivered_request_ends_when_its_site_is_unshared(net):
    await deliver(net.purchasing, WAREHOUSE)
    await run(net.ours, "partner", "unshare", "acme", "purchasing")
    assert (await error_at(net.purchasing)).startswith("403 no response will come, and the request may have run: site")


@pytest.mark.release
async def test_sites_restart_while_no_relay_responds(net):
    await net.stop()
    await net.purchasing.gateway.stop()
    await net.purchasing.gateway.start()
    await net.purchasing.push("faro", cmd="stock.get", keep=3600, ret="restarted")
    net.ours.relay = await net.start()
    await net.faro.respond(await net.faro.pop("msgbus.stock.get"))
    assert (await net.purchasing.pop("restarted"))["err"] is None


async def test_a_delivered_request_ends_if_its_site_was_removed_while_the_gateway_was_down(net):
    await deliver(net.purchasing, "faro")
    await net.purchasing.gateway.stop()
    await run(net.ours, "remove", "faro")
    await net.purchasing.gateway.start()
    assert "may have run: twin" in await error_at(net.purchasing)


@pytest.mark.release
async def test_a_name_that_was_never_resolved_fails_when_the_partnership_has_ended(net):
    await run(net.ours, "partner", "end", "acme")
    await net.stop()
    await net.purchasing.push("office@acme", cmd="stock.set", keep=3600, ret="outcome")
    await until(lambda: net.purchasing.redis.hget(f"{STATE_PREFIX}office@acme", "error"))
    net.ours.relay = await net.start()
    assert await error_at(net.purchasing) == "403 the partnership with acme has ended; it was not delivered"
