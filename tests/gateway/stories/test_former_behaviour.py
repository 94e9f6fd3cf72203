"""Where 0.8.0 and 0.9.0 disagree, a gateway acts as 0.9.0 does, and a setting restores 0.8.0."""

import json
import shlex

import pytest

from rmb_peer.commands import dead, status
from rmb_peer.queues import keys
from tests.gateway.stories.steps import WEEK_S, comes, pop, run, serve, sites
from tests.support.processes import run_here
from tests.support.stepped.stories import eventually, story


async def fail(site, command):
    request = await pop(site, keys.command_list(command))
    response = {"ref": request["ref"], "dst": request["src"], "err": {"code": 7, "message": "no"}}
    await site.redis.lpush(request["ret"], json.dumps(response))


@pytest.mark.parametrize(("is_set", "left"), [(False, 0), (True, 1)])
@story
async def test_a_script_retries_the_selection(network, is_set, left):
    hq, shop = await sites(network, "hq", "shop", select_one_command=is_set)
    for count, command in enumerate(("pay", "upload"), 1):
        await shop.send("hq", command, keep=WEEK_S, one_way=True, json=command)
        await fail(hq, command)
        await eventually(lambda: shop.redis.xlen(keys.DEAD), equals=count)
    await comes(shop, "durable_failed")
    ended = await run_here(status.main, "--json", "--redis", shop.config.redis)
    await run(shop, dead, "retry", *shlex.split(json.loads(ended.out)["failed_durable"]["selection"]))
    assert await serve(hq, "upload") == "upload"
    assert await shop.redis.xlen(keys.DEAD) == left


@pytest.mark.parametrize(("is_set", "first_served"), [(False, "next"), (True, "prolonged")])
@story
async def test_the_first_of_two_equal_messages_is_cancelled(network, is_set, first_served):
    hq, shop = await sites(network, "hq", "shop", spare_changed_repeats=is_set)
    await hq.stop()
    uids = []
    for keep_s in (3600, WEEK_S):
        await shop.send("hq", "order", keep=keep_s, one_way=True, key="17", json="prolonged", receipt="accepted")
        uids.append((await pop(shop))["uid"])
    await shop.redis.lpush(keys.CANCELLATIONS, json.dumps({"uid": uids[0], "confirm": "results"}))
    await pop(shop, "results")
    await shop.send("hq", "order", keep=WEEK_S, one_way=True, json="next")
    await hq.start()
    assert await serve(hq, "order") == first_served
