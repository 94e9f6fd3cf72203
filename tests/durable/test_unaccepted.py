"""A cancellation by key overtakes a message that the gateway has not accepted yet."""

import json

import pytest

from rmb_peer.queues.keys import LOCAL_REQUESTS, OUTBOX
from tests.durable.test_keys import sites as sites
from tests.support.stepped_sites import HUB, KEEP_S, job_of, settle


def request(ref, key="k", dst=HUB):
    fields = {"cmd": "work", "dst": dst, "json": ref, "ref": ref, "ret": "ret", "keep": KEEP_S, "key": key}
    return json.dumps(fields | {"one_way": True})


async def cancel(shop, **more):
    (result,) = await shop.cancel(key="k", dst=HUB, **more)
    return result["outcome"]


async def delivered(shop, hub):
    await shop.take_input()
    await shop.durable._sender._sweep()
    await settle(shop, hub)
    return [job_of(one) for one in await hub.waiting()]


async def test_only_the_named_message_is_cancelled(sites):
    shop, hub = sites
    await shop.redis.lpush(LOCAL_REQUESTS, request("early"), request("other key", key="l"))
    assert await cancel(shop, refs=["early", "other key"]) == "removed"
    await shop.send("later", "k")
    assert await delivered(shop, hub) == ["other key", "later"]
    assert not await shop.letters()


async def test_a_named_message_is_cancelled_although_it_is_pushed_after_its_cancellation(sites):
    shop, hub = sites
    assert await cancel(shop, refs=["slow"]) == "removed"
    await shop.send("slow", "k")
    assert await delivered(shop, hub) == []


@pytest.mark.parametrize("place", ["list", "outbox"])
async def test_a_message_that_may_be_meant_makes_the_outcome_unconfirmed(sites, place):
    shop, _ = sites
    raw = request("unnamed")
    await (shop.redis.lpush(LOCAL_REQUESTS, raw) if place == "list" else shop.redis.xadd(OUTBOX, {"q": raw}))
    assert await cancel(shop) == "unconfirmed"


async def test_a_message_for_another_key_or_site_does_not(sites):
    shop, _ = sites
    await shop.redis.lpush(LOCAL_REQUESTS, request("a", key="l"), request("b", dst=HUB + 1))
    assert await cancel(shop) == "unknown"
