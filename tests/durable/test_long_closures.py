"""Outcomes and retries after a site was closed for longer than `keep`, on the real scripts."""

import time

import pytest

from rmb_peer.durable import keys
from tests.durable.test_keys import endings, jobs
from tests.durable.test_keys import sites as sites
from tests.support.stepped_sites import HUB, KEEP_S, settle

pytestmark = pytest.mark.slow

DAY_S = 86400


@pytest.fixture
def pass_days(monkeypatch):
    def advance(days):
        before = time.time
        monkeypatch.setattr(time, "time", lambda: before() + days * DAY_S)

    return advance


async def retry(shop, hub):
    await shop.dead("retry", "--all")
    await settle(shop, hub)


@pytest.mark.parametrize("key", [None, "k"])
async def test_an_outcome_waits_for_its_sender(sites, pass_days, key):
    shop, hub = sites
    for job, code in (("good", None), ("bad", 7)):
        await shop.send(job, key and job)
        await shop.transfer(hub)
        await hub.respond(await hub.start_job(), code)
    assert len(await hub.local.queue.expired(time.time() + 31 * DAY_S)) == 2
    pass_days(29)
    assert not await hub.local.queue.expired(time.time())
    await settle(shop, hub)
    assert await endings(shop) == ["failed"]
    await retry(shop, hub)
    assert await jobs(hub) == ["bad"]


@pytest.mark.parametrize("loses_ack", [False, True])
@pytest.mark.parametrize("code", [None, 7])
async def test_a_retry_gets_the_outcome_that_arrived_late(sites, pass_days, loses_ack, code):
    shop, hub = sites
    await shop.send("job", "k")
    await shop.transfer(hub, loses_ack=loses_ack)
    await hub.respond(await hub.start_job(), code)
    pass_days(9)
    await shop.fail_queue(102)
    await shop.local.outcomes.sweep(time.time())
    for _ in range(2):
        pass_days(5)
        await settle(shop, hub)
    assert await endings(shop) == ["unconfirmed"]
    await retry(shop, hub)
    assert (await jobs(hub), await endings(shop)) == ([], ["failed"] if code else [])


@pytest.mark.parametrize("code", [None, 7])
async def test_a_retry_that_overtook_the_outcome_gets_it_at_the_next_attempt(sites, pass_days, code):
    shop, hub = sites
    await shop.send("job", "k")
    await shop.transfer(hub)
    await hub.respond(await hub.start_job(), code)
    pass_days(9)
    await shop.local.outcomes.sweep(time.time() + 3 * KEEP_S)
    await shop.dead("retry", "--all")
    await shop.take_input()
    await shop.transfer(hub)
    await shop.local.outcomes.sweep(time.time())
    await settle(shop, hub)
    assert await endings(shop) == ["key-taken"]
    await retry(shop, hub)
    assert (await jobs(hub), await endings(shop)) == ([], ["failed"] if code else [])


async def test_a_message_that_waited_at_a_closed_site_runs_once(sites, pass_days):
    shop, hub = sites
    await shop.send("job", "k")
    await shop.transfer(hub)
    await shop.send("job", "k")
    await shop.fail_queue(102)
    await shop.local.outcomes.sweep(time.time() + 3 * KEEP_S)
    pass_days(23)
    await settle(shop, hub)
    await retry(shop, hub)
    assert sorted(await endings(shop)) == ["interrupted", "key-taken"]
    await retry(shop, hub)
    assert await jobs(hub) == ["job"]


async def test_a_retry_stays_a_dead_letter_if_the_outcome_is_lost(sites, pass_days):
    shop, hub = sites
    await shop.redis.lpush("msgbus.system.local", f'{{"cmd":"work","dst":{HUB},"json":1,"keep":60,"key":"k"}}')
    await shop.take_input()
    await shop.transfer(hub)
    await hub.respond(await hub.start_job(), 7)
    await hub.durable._sender.fail(await hub.local.queue.expired(time.time() + 31 * DAY_S), 499, "cancelled")
    for _ in range(2):
        pass_days(2)
        await settle(shop, hub)
    await retry(shop, hub)
    assert await endings(shop) == ["key-taken"]
    await shop.local.outcomes.sweep(time.time() + 31 * DAY_S)
    assert not await shop.redis.exists(keys.SPARES)
