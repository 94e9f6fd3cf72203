"""The lifetime of a reply list with receipts and errors of one-way messages, on the real scripts."""

import json
import os
import time

import pytest

from rmb_peer.durable.changes import NOTICE_LIST_S
from rmb_peer.queues.base import Delivery
from rmb_peer.queues.codec.messages import local_error
from rmb_peer.queues.database.connection import connect
from tests.support.queue_parts import new_queues
from tests.support.stepped_sites import HUB, in_seconds, settle, stepped_sites


@pytest.fixture
async def sites(store_of_worker):
    async with stepped_sites(store_of_worker) as made:
        yield made


async def codes(shop):
    return [(json.loads(entry)["err"] or {}).get("code") for entry in await shop.redis.lrange("ret", 0, -1)]


@pytest.mark.parametrize("unread_age", [0, 600])
@pytest.mark.parametrize("is_delivered", [False, True])
async def test_the_list_of_a_cancelled_message_expires(sites, is_delivered, unread_age):
    shop, hub = sites
    shop.unread_age = unread_age
    shop.restart()
    await shop.send("old", "visit", supersede=True)
    if is_delivered:
        await settle(shop, hub)
    await shop.redis.delete("ret")
    await shop.cancel(key="visit", dst=[HUB])
    assert await codes(shop) == [499]
    assert await shop.redis.ttl("ret") == pytest.approx(unread_age or NOTICE_LIST_S, abs=300)


@pytest.mark.parametrize("option", ["replace", "supersede"])
async def test_the_list_of_a_moved_message_expires(sites, option):
    shop, hub = sites
    await shop.send("old", "visit", supersede=True, not_before=in_seconds(600))
    await settle(shop, hub)
    await shop.send("new", "visit", not_before=in_seconds(900), **{option: True})
    await shop.redis.delete("ret")
    await shop.cancel()
    await hub.read_cancellations(shop)
    await hub.local.reports.sweep(time.time())
    await hub.transfer(shop)
    assert await codes(shop) == [499]
    assert await shop.redis.ttl("ret") > 0


async def test_the_list_of_a_message_for_several_sites_expires(sites):
    shop, _ = sites
    await shop.send("old", "visit", supersede=True, dst=[7, 8])
    await shop.redis.delete("ret")
    await shop.cancel(key="visit", dst=[7, 8])
    assert await codes(shop) == [499, 499]
    assert await shop.redis.ttl("ret") > 0


async def test_each_receipt_and_error_renews_the_expiry(sites):
    shop, hub = sites
    await shop.send("job")
    await settle(shop, hub)
    assert await shop.redis.expire("ret", 60, xx=True)
    await hub.respond(await hub.start_job(), 7)
    await settle(shop, hub)
    assert await codes(shop) == [7, None, None]
    assert await shop.redis.ttl("ret") > 60


@pytest.mark.parametrize("is_call_first", [False, True])
async def test_a_list_with_an_entry_of_a_durable_call_stays(sites, is_call_first):
    shop, _ = sites
    call = {"cmd": "work", "dst": HUB, "json": 1, "ret": "ret", "keep": 60, "receipt": "accepted"}
    requests = call, call | {"one_way": True}
    await shop.redis.lpush("msgbus.system.local", *map(json.dumps, requests if is_call_first else requests[::-1]))
    await shop.take_input()
    assert (await codes(shop), await shop.redis.ttl("ret")) == ([None, None], -1)


async def test_a_list_with_the_later_error_of_a_call_stays(sites):
    shop, _ = sites
    await shop.send("job")
    queues = new_queues(await connect(shop.url), random_bytes=os.urandom)
    try:
        await queues.conclude([Delivery("ret", local_error("call", 504, "no response"), (), 0)], (), ())
    finally:
        await queues.close()
    assert await codes(shop) == [504, None]
    assert await shop.redis.ttl("ret") == -1
