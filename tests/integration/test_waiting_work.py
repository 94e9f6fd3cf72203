"""Waiting and failed work becomes a problem by its progress and its deadline, and each such problem ends."""

import asyncio
import json

import pytest

from rmb_peer.cli import main
from rmb_peer.durable.keys import DEADLINES
from rmb_peer.queues import keys
from tests.integration.test_retry_later import give_back
from tests.support.processes import run_here
from tests.support.stepped.stories import clock, eventually, story

DAY_S = 86400


async def two_sites(network):
    relay = await network.relay("relay")
    office, shop = await network.site("office"), await network.site("shop")
    await office.uses(relay)
    await shop.uses(relay)
    return office, shop


async def lists(site, *expected):
    await eventually(lambda: [f"{one.code} {one.subject}".strip() for one in site.listed()], equals=list(expected))


@pytest.mark.release
@story
async def test_a_closed_shop(network):
    office, shop = await two_sites(network)
    await shop.stop()
    await office.send("shop", "x", keep=7 * DAY_S, one_way=True)
    await asyncio.sleep(40)
    assert (await office.redis.zcard(DEADLINES), office.listed()) == (1, [])
    clock().leap(3 * DAY_S)
    await lists(office, "durable_waiting shop")
    clock().leap(3 * DAY_S)
    await lists(office, "durable_stuck shop")
    await shop.start()
    await lists(office)


@pytest.mark.release
@story
async def test_a_stopped_a_slow_and_a_failing_service(network):
    office, shop = await two_sites(network)
    for _ in range(6):
        await office.send("shop", "x", keep=DAY_S, one_way=True)
    await lists(shop, "service_waiting x")
    taken = []
    for _ in range(5):
        taken.append(json.loads(await shop.redis.rpop("msgbus.x")))
        await asyncio.sleep(12)
        assert shop.listed() == []

    for request, action in zip(taken, (["acknowledge"], ["retry", "--all"], ["purge", "--all"]), strict=False):
        response = {"ref": request["ref"], "dst": request["src"], "err": {"code": 500, "message": "no database"}}
        await shop.redis.lpush(keys.LOCAL_REPLIES, json.dumps(response))
        await lists(office, "durable_failed")
        assert "messages: 1 (1 failed). The latest: 'x' for shop" in office.listed()[0].cause
        assert (await run_here(main, "dead", *action, "--redis", office.config.redis)).code == 0
        assert office.listed() == []


@story
async def test_a_mistyped_site_is_a_problem_only_if_its_sender_does_not_hear_of_it(network):
    office, _ = await two_sites(network)
    await office.send("shpo", "x", keep=DAY_S, one_way=True, receipt="accepted")
    await eventually(lambda: office.redis.xlen(keys.DEAD))
    await office.send("lisbn", "x", keep=DAY_S, one_way=True)
    await lists(office, "durable_failed")
    assert "messages: 1 (1 not run). The latest: 'x' for lisbn" in office.listed()[0].cause
    await office.redis.set("left", keys.CALLER_GONE)
    await office.send("prto", "x", keep=DAY_S, one_way=True, receipt="accepted", ret="left")
    await eventually(lambda: "messages: 2 (2 not run). The latest: 'x' for prto" in office.listed()[0].cause)


@pytest.mark.release
@story
async def test_a_request_that_keeps_failing(network):
    office, shop = await two_sites(network)
    await office.send("shop", "x", keep=10_000, one_way=True)
    await give_back(shop, "no database", 9000)
    await asyncio.sleep(30)
    assert shop.listed() == []
    clock().leap(4000)
    await lists(shop, "service_waiting x")
    clock().leap(4000)
    await lists(shop, "retries_ending x")
    clock().leap(1000)
    await eventually(lambda: shop.redis.rpop("msgbus.x"))
    await lists(shop)
