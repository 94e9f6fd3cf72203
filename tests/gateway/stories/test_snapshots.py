"""A site returns to a snapshot while its gateway is stopped, so only its relay knows of the later state."""

import asyncio
import json

import pytest

from relay.store.keys import PROGRESS
from rmb_peer.commands import backup, restore
from rmb_peer.durable.keys import AWAITED_DEADLINES, POSITIONS_PREFIX
from rmb_peer.gateway import app
from rmb_peer.queues import keys
from tests.gateway.stories.steps import WEEK_S, acknowledge, call, comes, healthy, pop, run, sites, subscribe
from tests.gateway.stories.test_restored_schedules import LIST, cancel, owes, schedule, send, texts
from tests.support.px_members import cluster_files, member
from tests.support.services import put_back, snapshot
from tests.support.stepped.stories import clock, eventually, story
from tests.support.stepped_sites import job_of
from tests.support.waiting import FACTOR

pytestmark = pytest.mark.slow

WITNESSED_S = 15


async def go_back(site, copy, meanwhile=None, **settings):
    await asyncio.sleep(WITNESSED_S)
    await site.stop()
    await put_back(site.redis, copy)
    if meanwhile:
        await meanwhile()
    await site.start(**settings)


@story
async def test_a_receiver_waits_for_the_cancellations_of_a_closed_sender(network):
    office, branch, clinic = await sites(network, "office", "branch", "clinic")
    await schedule(office, "kept", 60)
    await schedule(branch, "other sender", 60)
    cancelled = await schedule(office, "cancelled", 60)
    copy = await snapshot(clinic.redis)
    await cancel(office, cancelled)
    await owes(clinic, 2)
    await office.stop()
    await go_back(clinic, copy)
    await acknowledge(clinic, "data_rolled_back")
    assert "office" in (await comes(clinic, "scheduled_waiting")).cause
    await eventually(lambda: texts(clinic.redis.lrange(LIST, 0, -1)), equals=["other sender"])
    await office.start()
    await eventually(lambda: clinic.redis.exists(keys.LATER), equals=0)
    assert await texts(clinic.redis.lrange(LIST, 0, -1)) == ["kept", "other sender"]
    await eventually(lambda: "scheduled_waiting" not in clinic.codes())


@story
async def test_a_sender_supersedes_a_lost_version_even_before_it_has_a_relay(network):
    office, clinic = await sites(network, "office", "clinic")
    await schedule(office, "first", 9000, "visit", supersede=True)
    copy = await snapshot(office.redis)
    await schedule(office, "lost", 9000, "visit", supersede=True)
    await asyncio.sleep(WITNESSED_S)
    await network.primary.stop()
    await go_back(office, copy)
    await asyncio.sleep(5)
    await send(office, "last", 9000, "visit", supersede=True)
    await eventually(lambda: office.redis.llen("last"), equals=1)
    await network.primary.start()
    await comes(office, "data_rolled_back", everywhere=False)
    await eventually(lambda: texts(clinic.redis.zrange(keys.LATER, 0, -1)), equals=["last"])


@story
async def test_an_application_that_starts_before_its_gateway_supersedes_lost_versions(network):
    """Some of its requests are accepted before the relay's response, and some after."""
    office, clinic = await sites(network, "office", "clinic")
    copy, visits = await snapshot(office.redis), [f"visit {number}" for number in range(3)]
    for visit in visits:
        await schedule(office, f"lost {visit}", 9000, visit, supersede=True)

    async def amend():
        for visit in visits:
            await send(office, "last", 9000, visit, supersede=True)
        await asyncio.sleep(2)

    await go_back(office, copy, amend)
    await eventually(lambda: texts(clinic.redis.zrange(keys.LATER, 0, -1)), equals=["last"] * len(visits))


@story
async def test_the_receiver_keeps_the_letter_of_a_message_that_its_sender_has_forgotten(network):
    office, clinic = await sites(network, "office", "clinic")
    copy = await snapshot(office.redis)
    await office.send("clinic", "remind", keep=600, one_way=True, json="forgotten")
    await owes(clinic, 1)
    await go_back(office, copy)
    await comes(office, "data_rolled_back", everywhere=False)
    await office.send("clinic", "remind", keep=600, one_way=True, json="known")
    await owes(clinic, 2)
    clock().leap(4000)
    await eventually(lambda: office.redis.exists(AWAITED_DEADLINES), equals=0)
    await owes(clinic, 0)

    async def letters(site):
        return [job_of(json.loads(fields[b"raw"])) for _, fields in await site.redis.xrange(keys.DEAD)]

    await eventually(lambda: letters(office), equals=["known"])
    assert "forgotten" in await letters(clinic)


@story
async def test_subscribers_and_ordered_lists_are_told(network):
    hq, shop = await sites(network, "hq", "shop")
    with cluster_files(beat_ms=500) as [file]:
        async with member(file):
            await hq.stop()
            await hq.start(**(settings := {"order": file, "order_groups": ("bookings",)}))
            await subscribe(hq, "prices")
            await asyncio.sleep(WITNESSED_S)
            await hq.redis.delete("prices")
            copy = await snapshot(hq.redis)
            await call(shop, "hq", hq)
            await go_back(hq, copy, **settings)
            for name in ("prices", keys.ORDER_PREFIX + "bookings"):
                assert (await pop(hq, name))["err"]["code"] == 410


@story
async def test_no_alarm_without_an_unseen_loss(network):
    hq, shop = await sites(network, "hq", "shop")
    relay, key = network.primary, f"{PROGRESS}{hq.id}"

    async def progress_rises():
        before = await relay.now.redis.get(key)
        await call(shop, "hq", hq)
        await asyncio.sleep(WITNESSED_S)
        assert await relay.now.redis.get(key) not in (None, before)
        assert not (await hq.live())["store_rollbacks"]
        return before

    await progress_rises()
    oldest = await progress_rises()
    await run(hq, backup, file := str(network.folder / "backup"))
    for end in (hq.stop, hq.kill):
        await call(shop, "hq", hq)
        await asyncio.sleep(4)  # between storing a progress and telling it
        await end()
        await hq.start()
        await progress_rises()
    for token in (oldest, b"\xff" * 6 + oldest[6:]):  # a restored relay, and a forged token
        await hq.stop()
        await relay.now.redis.set(key, token)
        await hq.start()
        await progress_rises()
    await hq.stop()
    await hq.redis.flushall()
    await run(hq, restore, file)
    await hq.start()
    await progress_rises()

    idle = await hq.redis.get(keys.PROGRESS)
    await asyncio.sleep(60)
    assert await hq.redis.get(keys.PROGRESS) == idle
    await healthy(hq)


async def reconnect_often(network, count):
    """Each message loses its connection, often between its delivery and the acknowledgement."""
    pools = []

    def noting(rollbacks, pool, *more, witnesses=app.Witnesses):
        pools.append(pool)
        return witnesses(rollbacks, pool, *more)

    app.Witnesses = noting  # a story has its own process
    shop, hq = await sites(network, "shop", "hq")
    clock().is_coarse = True
    ran = []

    async def work():
        while raw := await hq.redis.rpop(LIST):
            request = json.loads(raw)
            ran.append(request["json"])
            await hq.redis.lpush(request["ret"], json.dumps({"ref": request["ref"], "dst": request["src"], "json": 1}))
        return len(ran)

    for number in range(count):
        await eventually(pools[0].sockets)
        await shop.send("hq", "remind", keep=WEEK_S, one_way=True, json=number, ret="")
        if number % 4:
            await hq.redis.blmove(LIST, LIST, 0, "RIGHT", "RIGHT")
        await work()
        pools[0].reconnect()
        await eventually(lambda: not pools[0].sockets(), pause_s=0)
    await eventually(work, equals=count)
    await eventually(lambda: shop.redis.exists(AWAITED_DEADLINES), equals=0)
    assert await work() == count and ran == list(range(count))
    assert await hq.redis.hlen(f"{POSITIONS_PREFIX}{shop.id}") <= 1024 + 1  # the series, and their counter
    assert max([await site.redis.dbsize() for site in (shop, hq)]) < 200
    assert [await site.redis.xlen(keys.DEAD) for site in (shop, hq)] == [0, 0]
    assert not (await shop.live())["store_rollbacks"]


@story
async def test_a_flaky_link_repeats_nothing(network):
    await reconnect_often(network, 20)


@pytest.mark.long_simulation
@pytest.mark.skipif(FACTOR < 8, reason="it needs 20 minutes of processor time: set RMB_TEST_PATIENCE=8")
@pytest.mark.timeout(3600)
@story
async def test_5000_reconnections_repeat_nothing(network):
    await reconnect_often(network, 5000)
