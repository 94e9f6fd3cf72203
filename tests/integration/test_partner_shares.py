"""Once one site of a partner has used up a share, a second one gets nothing, and an own site is still served."""

import asyncio
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from rmb_peer.connections.connections import Connections
from rmb_peer.sdk import Client, RemoteError
from tests.integration.test_network_groups import Network
from tests.support.partners import partner_command, partner_networks
from tests.support.programs import Program, running
from tests.support.scripted_http import scripted_http
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

HQ = "hq@acme"
LIMITS = ("--waiting-bytes-max", "2000000", "--durable-bytes-max", "2000000")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def sites(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shares")
    async with partner_networks(folder) as (acme, globex), AsyncExitStack() as stack:
        made = [await Network(acme, folder, stack).site("hq", "--allow", "*@globex:*", "--allow", "hq:*", *LIMITS)]
        await partner_command(acme, "share", "globex", "hq")
        for name in ("one", "two"):
            made.append(await Network(globex, folder, stack).site(name))
            await partner_command(globex, "share", "acme", name)

            async def is_reached():
                await made[-1].push(HQ, cmd="rmb.commands", exp=2)
                return (await made[-1].pop())["err"] is None

            await until(is_reached)
        yield made


async def queued(site, command, count):
    async def has_count():
        return await site.redis.llen(f"msgbus.{command}") == count

    await until(has_count)


@pytest.mark.ci_rows("http")
@pytest.mark.parametrize("protocol", ["tcp", "http"])
async def test_connections(sites, protocol):
    hq, one, two = sites
    async with scripted_http() as server, AsyncExitStack() as stack:

        async def connect(site, to, count):
            client = await stack.enter_async_context(Client(site.store.url))
            connections = await stack.enter_async_context(Connections(site.store.url))
            stack.callback(connections.reset_all, 503, "done")
            for _ in range(count):
                await connections.open(client, to, protocol, protocol, PATIENCE_S)

        flags = (f"--{protocol}", server.url.removeprefix("http://" * (protocol == "tcp")), "--connections-max", "8")
        serve = Program("rmb_peer", "serve", protocol, "-r", hq.store.url, *flags)
        await stack.enter_async_context(running(serve))
        await serve.event("serving")
        await connect(one, HQ, 7)
        with pytest.raises(RemoteError, match="7 connections are open"):
            await connect(two, HQ, 1)
        await connect(hq, "hq", 1)


async def test_spare_workers(sites):
    hq, one, two = sites
    get = "eyJtZXRob2QiOiJHRVQiLCJ0YXJnZXQiOiIvIn0="  # GET /
    for count, (site, to) in enumerate(((one, HQ), (two, HQ), (hq, "hq")), 1):
        await site.push(to, cmd="web", dat=get, exp=600, ret="web")
        await queued(hq, "web", count)
    done = asyncio.Event()

    async def hold(_, writer):
        await done.wait()
        writer.close()

    async with scripted_http() as server:
        server.scripts = [hold, hold]
        flags = ("--http", server.url, "--workers", "1", "--spare-workers", "1")
        async with running(Program("rmb_peer", "serve", "web", "-r", hq.store.url, *flags)):
            await until(lambda: len(server.requests) == 2)
            done.set()
            assert b"two@globex" not in b"".join(server.requests)


async def test_queued_requests(sites):
    hq, one, two = sites
    fields = {"cmd": "wait", "dat": "AAAA" * 75_000, "exp": 600, "ret": "wait"}
    await one.push(HQ, **fields)
    await queued(hq, "wait", 1)
    await two.push(HQ, **fields)
    assert (await two.pop("wait", PATIENCE_S))["err"]["code"] == 429
    await hq.push("hq", **fields)
    await queued(hq, "wait", 2)
    await hq.redis.delete("msgbus.wait")


@pytest.mark.release
async def test_durable_responses(sites):
    hq, one, two = sites
    await one.push(HQ, cmd="report", keep=600)
    request = await hq.pop("msgbus.report")
    await one.gateway.stop()
    await hq.respond(request, bytes(600_000))
    await two.push(HQ, cmd="report", keep=600, ret="report")
    await hq.respond(await hq.pop("msgbus.report"), bytes(600_000))
    error = (await two.pop("report"))["err"]
    await one.gateway.start()
    assert "--durable-share" in error["message"]
