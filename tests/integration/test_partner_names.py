"""`warehouse@acme` at real gateways of two networks. The tests share them, and run in order."""

import asyncio
import json
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from rmb_peer.commands import cancel, dead, doctor, queues
from rmb_peer.durable.keys import STATE_PREFIX
from rmb_peer.http.messages import SCHEMA, HttpRequest, decode_response, encode_request
from rmb_peer.sdk import CallError, Client, DirectClient, Service, SyncClient, UnknownTwin
from rmb_peer.sdk.payloads import Payload
from tests.integration.test_network_groups import Network
from tests.sdk.test_service import serving
from tests.support.named_network import named_relay
from tests.support.partners import make_partners
from tests.support.processes import background, run_here, run_peer, start_peer
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

WAREHOUSE = "warehouse@acme"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def net(tmp_path_factory):
    folder = tmp_path_factory.mktemp("partners")
    async with named_relay(folder / "globex", network="globex") as globex, AsyncExitStack() as stack:
        online = await stack.enter_async_context(AsyncExitStack())
        await make_partners(acme := await online.enter_async_context(named_relay(folder / "acme")), globex)
        ours, theirs = Network(globex, folder, stack), Network(acme, folder, stack)
        purchasing = await ours.site("purchasing")
        warehouse = await theirs.site("warehouse", "--allow", "purchasing@globex:stock.*")
        client = await stack.enter_async_context(Client(purchasing.store.url))
        sites = {"purchasing": purchasing, "warehouse": warehouse}
        yield SimpleNamespace(ours=ours, theirs=theirs, client=client, stop_acme=online.aclose, **sites)


async def run(network, *words):
    code, _, errors = await network.relay.command(*words)
    assert code == 0, errors


async def error_of(net, site=WAREHOUSE, timeout_s=2):
    try:
        await net.client.call(site, "rmb.commands", timeout_s=timeout_s)
    except CallError as error:
        return f"{error.code} {error.text}"
    return ""


async def until_error(net, text):
    async def has_it():
        return text in await error_of(net)

    await until(has_it)


async def share_both(net):
    await run(net.ours, "partner", "share", "acme", "purchasing")
    await run(net.theirs, "partner", "share", "globex", "warehouse")
    await until(lambda: error_of(net), equals="")


def settings(net):
    return "--relay", net.ours.relay.url, "--registry", net.ours.registry, "--redis", net.purchasing.store.url


async def as_purchasing(net, main, *words):
    return await run_here(main, *words, *settings(net), env={"RMB_MNEMONIC": net.ours.secrets["purchasing"]})


async def output(net, main, *words):
    return (await run_here(main, *words, "--redis", net.purchasing.store.url)).out.decode()


def direct_client(net):
    return DirectClient(net.ours.secrets["purchasing"], [net.ours.relay.url], registry=net.ours.registry)


async def diagnosis(net):
    ended = await as_purchasing(net, doctor.main, "--to", WAREHOUSE, "--json")
    return next(one["text"] for one in json.loads(ended.out) if one["what"] == WAREHOUSE)


@pytest.mark.release
async def test_each_missing_step_is_named(net):
    assert "103 this network has no partner named initech" in await error_of(net, "warehouse@initech", PATIENCE_S)
    assert "acme shares no site named warehouse" in await diagnosis(net)
    await run(net.theirs, "partner", "share", "globex", "warehouse")
    await until_error(net, "403 site")
    assert "rmb-relay partner share acme" in await diagnosis(net)
    await share_both(net)
    assert "has a rule for this site" in await diagnosis(net)


async def test_both_ends_see_full_names(net):
    await share_both(net)
    await net.purchasing.push(WAREHOUSE, cmd="stock.get")
    request = await net.warehouse.pop("msgbus.stock.get")
    await net.warehouse.respond(request)
    assert (request["src_name"], (await net.purchasing.pop())["src_name"]) == ("purchasing@globex", WAREHOUSE)
    await net.client.send(WAREHOUSE, "stock.set", 1)
    assert (await net.warehouse.pop("msgbus.stock.set"))["src_name"] == "purchasing@globex"
    assert {(one.name, one.state) for one in (await net.client.peers()).peers} == {
        ("purchasing", "online"),
        (WAREHOUSE, "online"),
    }
    async with direct_client(net) as direct:
        assert (await direct.call(WAREHOUSE, "rmb.commands")).name == WAREHOUSE
        with pytest.raises(UnknownTwin, match="acme shares no site named office"):
            await direct.call("office@acme", "rmb.commands")
    env = {"RMB_MNEMONIC": net.ours.secrets["purchasing"]}
    shown = await run_peer("twin", "show", WAREHOUSE, "--json", *settings(net), env=env)
    assert json.loads(shown.out)["id"] == net.warehouse.twin, shown


async def test_programs_and_http_services_see_the_full_name(net):
    async def echo(request):
        return web.Response(text=",".join(request.headers.getall("X-Rmb-Source-Name")))

    def call(command, payload):
        with SyncClient(net.purchasing.store.url) as client:
            return client.call(WAREHOUSE, command, payload, timeout_s=PATIENCE_S)

    async def serve(command, *words):
        return background(await start_peer("serve", command, "--redis", net.warehouse.store.url, *words))

    await share_both(net)
    async with (
        RawTestServer(echo) as server,
        await serve("stock.who", "--", "printenv", "RMB_SRC_NAME"),
        await serve("stock.web", "--http", str(server.make_url("/"))),
    ):
        answer = await asyncio.to_thread(call, "stock.who", b"")
        assert (answer.name, answer.payload.strip()) == (WAREHOUSE, b"purchasing@globex")
        forged = HttpRequest("GET", "/", (("X-Rmb-Source-Name", "office"),), b"")
        payload = Payload(encode_request(forged), SCHEMA)
        answer = await net.client.call(WAREHOUSE, "stock.web", payload, timeout_s=PATIENCE_S)
        assert decode_response(answer.payload).body == b"purchasing@globex"


@pytest.mark.release
async def test_a_name_that_moves_to_another_site_must_be_accepted(net):
    async def twin(*words):
        ended = await run_peer("twin", *words, "--redis", net.purchasing.store.url)
        assert ended.code == 0, ended
        return ended.out.decode()

    async def is_accepted():
        """The gateway repeats a lookup's error for a second, which must not pass for the next conflict."""
        return "twin accept" not in await error_of(net)

    async def give_name_to(new, old):
        await run(net.theirs, "rename", "warehouse", old)
        await run(net.theirs, "rename", new, "warehouse")
        await until_error(net, f"twin accept {WAREHOUSE}")

    await share_both(net)
    await net.theirs.relay.join("depot")
    await run(net.theirs, "partner", "share", "globex", "depot")
    await give_name_to("depot", "earlier")
    assert "in conflict" in next(line for line in (await twin("names")).splitlines() if WAREHOUSE in line)
    assert WAREHOUSE in await twin("accept", WAREHOUSE)
    await until(is_accepted)
    await give_name_to("earlier", "depot")
    await twin("accept", WAREHOUSE)
    await run(net.theirs, "partner", "unshare", "globex", "depot")


@pytest.mark.release
async def test_a_former_name_ends_when_a_site_that_is_not_shared_takes_it(net):
    await share_both(net)
    await run(net.theirs, "rename", "warehouse", "store")
    await until(lambda: error_of(net, "store@acme"), equals="")
    assert not await error_of(net, timeout_s=PATIENCE_S)
    await net.theirs.relay.join("warehouse")
    await until_error(net, "warehouse@acme no longer stands for store@acme")
    await net.client.send(WAREHOUSE, "stock.held", 1)
    await until(lambda: net.purchasing.redis.hget(f"{STATE_PREFIX}{WAREHOUSE}", "error"))
    assert not await net.warehouse.redis.exists("msgbus.stock.held")
    await run(net.theirs, "remove", str(await net.theirs.relay.live.store.holder("warehouse")))
    await run(net.theirs, "rename", "store", "warehouse")
    await net.warehouse.pop("msgbus.stock.held")

    await run(net.ours, "rename", "purchasing", "buying")
    await net.ours.relay.join("purchasing")
    await until_error(net, "403")
    await run(net.ours, "remove", str(await net.ours.relay.live.store.holder("purchasing")))
    await run(net.ours, "rename", "buying", "purchasing")


@pytest.mark.release
async def test_unsharing_ends_requests_streams_and_durable_messages(net):
    async def follow(request):
        yield b"line"
        await asyncio.Event().wait()

    await share_both(net)
    (service := Service(net.warehouse.store.url)).add("stock.log", follow)
    async with (
        serving(service),
        net.client.stream(WAREHOUSE, "stock.log", timeout_s=600) as parts,
        direct_client(net) as direct,
    ):
        assert (await anext(parts)).payload == b"line"
        await net.purchasing.push(WAREHOUSE, cmd="stock.slow", exp=600, ret="slow")
        call = asyncio.create_task(direct.call(WAREHOUSE, "stock.slow", timeout_s=600))
        await net.warehouse.pop_all(2, "msgbus.stock.slow")
        await run(net.theirs, "partner", "unshare", "globex", "warehouse")
        with pytest.raises(CallError, match="acme no longer shares warehouse@acme"):
            await asyncio.wait_for(anext(parts), PATIENCE_S)
        with pytest.raises(CallError, match="may have run: acme no longer shares"):
            await asyncio.wait_for(call, PATIENCE_S)
    assert "may have run: acme no longer shares" in (await net.purchasing.pop("slow"))["err"]["message"]
    assert [one.name for one in (await net.client.peers()).peers] == ["purchasing"]
    await net.client.send(WAREHOUSE, "stock.set", 2)
    await net.purchasing.push(WAREHOUSE, cmd="stock.set", keep=600, ret="kept")
    assert "acme no longer shares" in (await net.purchasing.pop("kept"))["err"]["message"]
    assert "acme no longer shares" in await output(net, dead.main, "list", "--site", WAREHOUSE)


@pytest.mark.release
async def test_a_suspension_at_the_partner_is_told_apart(net):
    await share_both(net)
    await run(net.theirs, "twins", "suspend", str(net.warehouse.twin))
    await until_error(net, "warehouse@acme is suspended")
    await net.client.send(WAREHOUSE, "stock.later", 1)

    async def reason():
        return await net.purchasing.redis.hget(f"{STATE_PREFIX}{net.warehouse.twin}", "error")

    await until(reason, equals=b"warehouse@acme is suspended by its network")
    await run(net.theirs, "twins", "resume", str(net.warehouse.twin))
    await net.warehouse.pop("msgbus.stock.later")


@pytest.mark.release
async def test_peers_follows_a_rename_and_a_removal(net):
    async def names():
        return {one.name for one in (await net.client.peers()).peers} - {WAREHOUSE}

    await net.ours.relay.join("faro")
    await until(names, equals={"purchasing", "faro"})
    await run(net.ours, "remove", "faro")
    await until(names, equals={"purchasing"})
    assert "tell acme" in (await net.ours.relay.command("rename", "purchasing", "buying"))[2]

    async def own():
        return next((one.name, one.detail) for one in (await net.client.peers()).peers if one.own)

    await until(own, equals=("buying", "also known here as purchasing"))
    await run(net.ours, "rename", "buying", "purchasing")


@pytest.mark.release
async def test_durable_messages_wait_for_an_offline_partner_until_the_partnership_ends(net):
    await share_both(net)
    await net.warehouse.gateway.stop()
    await net.stop_acme()
    await net.purchasing.gateway.stop()
    await net.purchasing.gateway.start()
    await net.purchasing.push(WAREHOUSE, cmd="stock.set", keep=600, ret="waits")
    await until(lambda: net.purchasing.redis.hget(f"{STATE_PREFIX}{net.warehouse.twin}", "error"))
    assert not await net.purchasing.redis.exists("waits")
    assert WAREHOUSE in await output(net, queues.main)
    assert json.loads(await output(net, cancel.main, "--site", WAREHOUSE, "--dry-run", "--json"))["cancelled"] == 1
    await run(net.ours, "partner", "end", "acme")
    assert "the partnership with acme has ended" in (await net.purchasing.pop("waits"))["err"]["message"]
    assert await error_of(net, timeout_s=PATIENCE_S) == "403 the partnership with acme has ended"
