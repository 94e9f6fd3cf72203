"""Where 0.8.0 and 0.9.0 disagree, a gateway acts as 0.9.0 does, and a setting restores 0.8.0."""

import json

import pytest

from rmb_peer.queues import keys
from tests.gateway.stories.steps import WEEK_S, pop, serve, sites
from tests.support.stepped.stories import story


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
