"""A real gateway whose rules deny every twin: it reads what it has asked for, and has floods blocked by its relay."""

import asyncio
import base64
import os
from functools import partial

import pytest
import pytest_asyncio

from rmb_peer.endpoint.outsiders import BURST
from tests.support.gateways import request_json
from tests.support.programs import network, payload
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]
PAYLOADS = {"small": b"1", "compressed": bytes(100_000), "large": os.urandom(400_000)}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def sites(tmp_path_factory):
    async with network(
        tmp_path_factory.mktemp("net"), ("--allow", "900:*"), ("--name", "porto"), ("--name", "ghent")
    ) as net:
        yield net.sites


def fields(kind):
    return {"dat": base64.b64encode(PAYLOADS[kind]).decode(), "compress": kind == "compressed", "ret": kind}


async def test_a_name_is_stored_only_if_a_local_caller_uses_it(sites):
    home, stranger, service = sites
    for sender in (stranger, service):
        await sender.push(home.twin)
        assert (await sender.pop())["err"]["code"] == 403
    await home.push("ghent")
    await service.respond(await service.pop("msgbus.test.echo"))
    await home.pop()
    async with asyncio.timeout(PATIENCE_S):
        while not (names := await home.redis.hvals("rmb:names")):
            await asyncio.sleep(0.01)
    assert names == [b"ghent"]


@pytest.mark.parametrize("kind", PAYLOADS)
async def test_a_durable_message_fails_at_once(sites, kind):
    home, stranger, _ = sites
    await stranger.push(home.twin, keep=600, **fields(kind))
    error = (await stranger.pop(kind))["err"]
    assert (error["code"], "not allowed to call 'test.echo'" in error["message"]) == (403, True)
    if kind != "large":  # its first piece is read if the window makes it small; see tests/durable/test_pieces.py
        assert ("it was not delivered" in error["message"]) == (kind == "compressed")  # denied unread


@pytest.mark.parametrize("kind", PAYLOADS)
@pytest.mark.parametrize("durable", [{}, {"keep": 600}], ids=["request", "durable"])
async def test_a_denied_twins_response_arrives(sites, kind, durable):
    home, _, service = sites
    await home.push(service.twin, **durable, **fields(kind))
    await service.respond(await service.pop("msgbus.test.echo"), PAYLOADS[kind])
    assert payload(await home.pop(kind)) == PAYLOADS[kind]


async def test_the_relay_blocks_a_flood_but_not_the_response_to_a_call(sites):
    home, stranger, _ = sites
    async with asyncio.timeout(PATIENCE_S):
        texts = set()
        while not any("has blocked it" in text for text in texts):
            await stranger.redis.lpush("msgbus.system.local", *[request_json(home.twin, exp=5)] * (BURST // 4))
            texts = {entry["err"]["message"] for entry in await stranger.pop_all(BURST // 4)}
    await home.push(stranger.twin)
    await stranger.respond(await stranger.pop("msgbus.test.echo"))
    assert payload(await home.pop()) == b'"ok"'


@pytest.mark.release
async def test_a_response_to_an_earlier_run_passes_the_block_of_its_sender(sites):
    home, _, service = sites
    await home.push(service.twin, ret="earlier", exp=600)
    request = await service.pop("msgbus.test.echo")
    await home.gateway.stop()
    await home.gateway.start()
    await home.gateway.connected()
    large = base64.b64encode(os.urandom(7_000_000)).decode()

    def is_blocked():
        return any("relays are asked to block it" in line["event"] for line in home.gateway.events)

    async def has_progressed(count):
        return is_blocked() or await service.redis.llen("denied") > count - 3

    for count in range(60):  # the budget refills meanwhile, so a slow machine needs more
        await service.push(home.twin, ret="denied", dat=large)
        await until(partial(has_progressed, count))
        if is_blocked():
            break
    assert is_blocked()
    await service.respond(request)
    assert payload(await home.pop("earlier")) == b'"ok"'
