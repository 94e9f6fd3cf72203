"""Redis goes back to an earlier copy while its gateway runs."""

import asyncio

import pytest

from rmb_peer.durable.keys import OPEN_CANCELLATIONS
from rmb_peer.queues import keys
from tests.gateway.stories.steps import manage
from tests.gateway.stories.test_restored_schedules import LIST, cancel, schedule
from tests.support.services import put_back, snapshot
from tests.support.stepped.stories import eventually, story

pytestmark = pytest.mark.slow

SETTLED_S = 10
"""After this time on the stepped clock, only the rollback can start another search or audit."""


async def sites(network, *names):
    await network.relay("relay")
    return [await network.site(name) for name in names]


async def go_back(site, copy):
    copy.pop(keys.STATUS_LIVE.encode(), None)  # as in any copy that is older than a few seconds
    await put_back(site.redis, copy)


@story
async def test_a_receiver_stores_its_keys_again_and_keeps_a_removed_sender_out(network):
    office, clinic = await sites(network, "office", "clinic")
    await office.send("clinic", "remind", exp=600)
    await eventually(lambda: clinic.redis.llen(LIST), equals=1)
    copy = await snapshot(clinic.redis)
    await manage(network, "remove", "office")
    await eventually(lambda: clinic.redis.llen(LIST), equals=0)
    await asyncio.sleep(SETTLED_S)
    for key in (keys.NAMES, keys.PREKEYS):
        del copy[key.encode()]
    await go_back(clinic, copy)
    await eventually(lambda: clinic.redis.llen(LIST), equals=0)
    assert await clinic.redis.xlen(keys.DEAD) == 1
    await eventually(lambda: clinic.redis.exists(keys.NAMES, keys.PREKEYS), equals=2)


@story
async def test_a_sender_learns_what_its_receiver_has_lost(network):
    office, clinic = await sites(network, "office", "clinic")
    await schedule(office, "kept", 9000)
    copy = await snapshot(clinic.redis)
    await schedule(office, "lost", 9000)
    await asyncio.sleep(SETTLED_S)
    await go_back(clinic, copy)
    await eventually(lambda: office.redis.xlen(keys.DEAD), equals=1)
    [(_, letter)] = await office.redis.xrange(keys.DEAD)
    assert b'"lost"' in letter[b"raw"]


@story
async def test_a_sender_keeps_a_cancellation_that_its_site_has_not_confirmed(network):
    office, clinic = await sites(network, "office", "clinic")
    uid = await schedule(office, "cancelled", 9000)
    copy = await snapshot(office.redis)
    await clinic.stop()
    await cancel(office, uid)
    await eventually(lambda: office.redis.hlen(OPEN_CANCELLATIONS), equals=1)
    await go_back(office, copy)
    await eventually(lambda: office.redis.hlen(OPEN_CANCELLATIONS), equals=1)
