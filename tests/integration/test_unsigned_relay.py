"""A caller behind a relay without `--federation-from`, and a service behind a relay that cannot sign its posts."""

import json
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from rmb_peer.commands import call, topic
from rmb_peer.durable import keys as durable_keys
from rmb_peer.durable.backlog import read_backlog
from rmb_peer.queues import keys
from rmb_peer.sdk import Client
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.programs import RelayProgram, running, site
from tests.support.rmb_rs_relay import rmb_rs_relay
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def sites(tmp_path_factory):
    """The far relay only holds its gateway's connection: stand-ins carry the posts of both directions, unsigned."""
    folder = tmp_path_factory.mktemp("unsigned")
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        there, back = await enter(rmb_rs_relay()), await enter(rmb_rs_relay())
        far_port = server_port()
        near = await enter(
            running(RelayProgram(folder / "near", f"--federation-map=localhost:{far_port}=http://{there.name}"))
        )
        registry = ("--registry", f"http://localhost:{near.port}")
        flags = (*registry, "--federation-open", f"--federation-map=localhost:{near.port}=http://{back.name}")
        far = await enter(running(RelayProgram(folder / "far", *flags, port=far_port)))
        there.onward, back.onward = f"http://127.0.0.1:{far.port}/", f"http://127.0.0.1:{near.port}/"
        yield await enter(site(folder / "a", [near.url])), await enter(site(folder / "b", [far.url], *registry))


async def send(place, to, **fields):
    entry = {"cmd": "order", "dst": to.twin, "json": 1, "ret": "my-ret", "keep": 3600} | fields
    await place.redis.lpush(keys.LOCAL_REQUESTS, json.dumps(entry))


async def test_a_stream_arrives(sites):
    a, b = sites
    await a.push(b.twin, cmd="tail", stream=True, ret="parts")
    request = await b.pop("msgbus.tail")
    for number in range(3):
        await b.respond(request, b"%d" % number, more=number < 2, part=number)
        part = await a.pop("parts")
        assert (part["err"], part.get("part")) == (None, number)


async def test_reports_arrive_past_a_request_that_cannot_and_after_a_restart(sites):
    a, b = sites
    await send(b, a, ref="impossible")
    await send(a, b, ref="response", exp=600)
    await send(a, b, ref="finished", one_way=True, receipt="finished")
    await send(a, b, ref="failed", one_way=True)
    first, second, third = await b.pop_all(3, "msgbus.order")
    assert [entry["receipt"] for entry in await a.pop_all(2)] == ["accepted", "delivered"]
    await b.respond(first, b"17")
    await b.respond(second)
    response, finished = await a.pop_all(2)
    assert (response["ref"], response["json"], finished["receipt"]) == ("response", 17, "finished")
    await a.gateway.kill()
    await b.respond(third, err={"code": 7, "message": "no stock"})
    await a.gateway.start()
    assert (await a.pop())["err"] == {"code": 7, "message": "no stock"}

    async def only_the_request_waits_and_names_the_flag():
        (backlog,) = await read_backlog(b.redis.execute_command)
        return backlog.messages == 1 and "--federation-from" in (backlog.error or "")

    await until(only_the_request_waits_and_names_the_flag)
    assert not await a.redis.exists("my-ret", "msgbus.order", durable_keys.AWAITED_DEADLINES)


async def test_a_cancellation_is_confirmed(sites):
    a, b = sites
    async with Client(a.store.url) as client:
        receipt = await client.send(b.twin, "unserved", wait="delivered")
        (result,) = await client.cancel(receipt.uid, timeout_s=60)
    assert result.outcome == "removed"


async def test_a_call_from_the_far_side_fails_at_once_and_names_the_flag(sites):
    a, b = sites
    ended = await run_here(call.main, str(a.twin), "echo", "--redis", b.store.url)
    assert (ended.code, "--federation-from" in ended.err) == (1, True), ended


@pytest.mark.release
async def test_a_topic_without_neighbors_names_the_flag(sites):
    a, b = sites

    async def is_named():
        return "--federation-from" in (await run_here(topic.main, "peers", "news", "--redis", a.store.url)).err

    async with Client(a.store.url) as client, client.topic("news", via=[b.twin]):
        await until(is_named)
