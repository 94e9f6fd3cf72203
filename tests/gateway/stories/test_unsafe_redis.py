"""A site whose Redis has neither an append-only file nor a replica takes no new durable messages."""

import asyncio
import json

import pytest

from rmb_peer.queues import keys
from rmb_peer.store.full import REREAD_S
from tests.gateway.stories.steps import WEEK_S, call, comes, healthy, pop, restart, serve, sites
from tests.gateway.stories.test_restored_schedules import schedule, send, texts
from tests.support.stepped.stories import eventually, story

pytestmark = pytest.mark.slow


async def lose_the_file(site):
    await site.redis.config_set("appendonly", "no")
    await asyncio.sleep(REREAD_S)


@story
async def test_a_sender_refuses_new_versions_and_keeps_the_old_one(network):
    office, clinic = await sites(network, "office", "clinic")
    await clinic.stop()
    await send(office, "waiting", 9000, "visit", supersede=True)
    await pop(office, "waiting")
    await lose_the_file(office)
    await comes(office, "disk_not_persistent")
    await send(office, "amendment", 9000, "visit", supersede=True)
    error = (await pop(office, "amendment"))["err"]
    assert error["code"] == 429 and "`appendonly yes`" in error["message"]
    await clinic.start()
    await eventually(lambda: texts(clinic.redis.zrange(keys.LATER, 0, -1)), equals=["waiting"])
    await call(office, "clinic", clinic)
    await office.redis.lpush(keys.LOCAL_REQUESTS, json.dumps({"cancel": "visit", "dst": ["clinic"]}))
    await eventually(lambda: clinic.redis.exists(keys.LATER), equals=0)

    await restart(office, redis_durable=True)
    await schedule(office, "amendment again", 9000, "visit", supersede=True)
    await healthy(office)


@story
async def test_the_sender_says_why_a_receiver_refuses(network):
    office, clinic = await sites(network, "office", "clinic")
    await lose_the_file(clinic)
    await office.send("clinic", "order", keep=WEEK_S, one_way=True)
    assert "`appendonly yes`" in (await comes(office, "durable_waiting")).cause
    assert not await clinic.redis.exists(keys.command_list("order"))
    await clinic.redis.config_set("appendonly", "yes")
    await serve(clinic, "order")
    await healthy(office)
