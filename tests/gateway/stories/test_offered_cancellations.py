"""An offered `cancel` ends its problem, and leaves the messages of other sites and commands."""

import asyncio
import json

import pytest

from rmb_peer.commands import cancel
from rmb_peer.queues import keys
from tests.gateway.stories.steps import (
    WEEK_S,
    acknowledge,
    call,
    comes,
    healthy,
    paste,
    pop,
    restart,
    run,
    serve,
    sites,
)
from tests.integration.test_retry_later import give_back
from tests.support.stepped.stories import eventually, story

pytestmark = pytest.mark.release


@story
async def test_requests_and_responses_wait_for_a_closed_site(network):
    hq, shop, depot = await sites(network, "hq", "shop", "depot")
    await call(hq, "shop", shop)
    await shop.send("hq", "report", keep=900, exp=900)
    await eventually(lambda: hq.redis.llen("msgbus.report"))
    await shop.stop()
    await depot.stop()
    await serve(hq, "report")
    await hq.send("shop", "order", keep=900, one_way=True)
    await hq.send("depot", "order", keep=WEEK_S, one_way=True, json="unrelated")
    problem = await comes(hq, "durable_stuck", everywhere=False)
    assert "2 waiting" in problem.cause
    assert "--site" not in problem.remedy  # it would also delete messages that are far from their deadlines
    await run(hq, cancel, "--site", "shop")
    await run(hq, cancel, "--site", "shop", "--responses")
    await acknowledge(hq, "durable_failed")
    await healthy(hq)
    await depot.start()
    assert await serve(depot, "order") == "unrelated"


@story
async def test_a_command_is_mistyped_and_retries_fill_a_quota(network):
    hq, shop = await sites(network, "hq", "shop")
    await shop.send("hq", "ordre", keep=WEEK_S, one_way=True, receipt="accepted")
    uid = (await pop(shop))["uid"]
    problem = await comes(hq, "service_waiting", everywhere=False)
    await shop.send("hq", "order", keep=WEEK_S, one_way=True, json="unrelated")
    await paste(shop, problem, "rmb-peer cancel UID", UID=uid)
    assert await serve(hq, "order") == "unrelated"
    await healthy(hq)

    await restart(hq, waiting_bytes_max=400_000)
    await hq.send("hq", "x", keep=WEEK_S, one_way=True)
    await give_back(hq, "unrelated", 9000)
    unrelated = await hq.redis.zrange(keys.LATER, 0, -1)
    while True:
        await shop.send("hq", "x", keep=WEEK_S, one_way=True, json="x" * 30_000)
        await asyncio.sleep(10)
        if not await hq.redis.llen("msgbus.x"):
            break
        await give_back(hq, "no database", 9000)
    remedy = (await comes(hq, "sender_held_back", everywhere=False)).remedy
    assert remedy.startswith("this ends by itself") and "cancel" not in remedy
    await run(hq, cancel, "--retries", "--site", "shop")
    await serve(hq, "x")
    await healthy(hq)
    assert await hq.redis.zrange(keys.LATER, 0, -1) == unrelated
    assert "dead retry" not in json.dumps(await comes(shop, "durable_failed"))
