"""Outcomes and retries after a site was closed for longer than `keep`, on the real scripts."""

import asyncio
import json
import time
from functools import partial

import pytest

from rmb_peer.durable import keys
from rmb_peer.durable.lanes import report_queue
from rmb_peer.queues.keys import DEAD_INDEX, FAILED_PREFIX, lease_list
from rmb_peer.queues.leasing.lease_upkeep import _SCRIPT as WORKER_SCRIPT
from tests.durable.test_keys import endings, jobs
from tests.durable.test_keys import sites as sites
from tests.support.stepped_sites import EVERY_ENDING, HUB, KEEP_S, SHOP, settle

pytestmark = pytest.mark.slow

DAY_S = 86400


@pytest.fixture
def pass_days(monkeypatch):
    def advance(days):
        before = time.time
        monkeypatch.setattr(time, "time", lambda: before() + days * DAY_S)

    return advance


async def retry(shop, hub):
    await shop.dead("retry", *EVERY_ENDING)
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


async def miss_outcome(shop, hub, pass_days, code, *, loses_ack=False, **options):
    await shop.send("job", "k", **options)
    await shop.transfer(hub, loses_ack=loses_ack)
    await hub.respond(await hub.start_job(), code)
    await shop.send("next", "k2")
    pass_days(9)
    await shop.fail_queue(102)
    await shop.local.outcomes.sweep(time.time())
    assert sorted(await endings(shop)) == ["unconfirmed", "undelivered"]
    await shop.trimmer.trim()


async def paste(shop, hub):
    *_, (words, _) = await shop.offers("retry")
    await shop.dead(*words)
    await settle(shop, hub)


@pytest.mark.parametrize("options", [{}, {"loses_ack": True}, {"loses_ack": True, "replace": True}], ids=str)
@pytest.mark.parametrize(("code", "corrected"), [(None, []), (7, ["failed"]), (504, ["interrupted"])])
async def test_after_a_late_outcome_one_retry_keeps_the_order(sites, pass_days, options, code, corrected):
    shop, hub = sites
    await miss_outcome(shop, hub, pass_days, code, **options)
    await hub.transfer(shop, loses_ack=True)
    assert await shop.redis.zcard(DEAD_INDEX) == 1
    await settle(shop, hub)
    assert await endings(shop) == ["undelivered", *corrected]
    await paste(shop, hub)
    assert (await jobs(hub), await endings(shop)) == (["job", "next"] if code else ["next"], [])


async def test_a_late_outcome_counts_after_an_attempt_that_freed_the_key(sites):
    shop, hub = sites
    await shop.send("job", "k")
    await shop.transfer(hub)
    await hub.local.reports.sweep(time.time() + KEEP_S + 60)
    await settle(shop, hub)
    await shop.dead("retry", *EVERY_ENDING)
    await shop.transfer(hub, loses_ack=True)
    await shop.fail_queue(102)
    assert await endings(shop) == ["unconfirmed"]
    await hub.respond(await hub.start_job())
    await settle(shop, hub)
    assert await endings(shop) == []


@pytest.mark.parametrize("action", ["acknowledge", "purge --all"])
async def test_a_late_outcome_does_not_revive_what_was_given_up(sites, pass_days, action):
    shop, hub = sites
    await miss_outcome(shop, hub, pass_days, 7)
    await shop.dead(*action.split())
    before = await shop.letters()
    assert await hub.transfer(shop)
    assert (await shop.letters(), await shop.offers("retry")) == (before, [])


@pytest.mark.parametrize("loses_ack", [False, True])
@pytest.mark.parametrize("overtakes", [False, True])
@pytest.mark.parametrize("code", [None, 7])
async def test_a_retry_during_the_outage_gets_the_outcome(sites, pass_days, loses_ack, overtakes, code):
    shop, hub = sites
    await miss_outcome(shop, hub, pass_days, code, loses_ack=loses_ack)
    await shop.dead("retry", *EVERY_ENDING)
    if overtakes:
        await shop.transfer(hub)
        await shop.local.outcomes.sweep(time.time())
        assert await endings(shop) == ["unconfirmed"]
    await settle(shop, hub)
    assert (await jobs(hub), await endings(shop)) == (["next"], ["failed"] if code else [])
    if code:
        await paste(shop, hub)
        assert (await jobs(hub), await endings(shop)) == (["next", "job"], [])


@pytest.mark.parametrize("head_start", range(6))
async def test_a_late_outcome_races_with_the_end_of_a_retry(sites, pass_days, head_start):
    shop, hub = sites
    await miss_outcome(shop, hub, pass_days, 7)
    await shop.dead("retry", *EVERY_ENDING)
    await shop.transfer(hub)

    async def sweep():
        for _ in range(head_start):
            await shop.store.call(("PING",))
        await shop.local.outcomes.sweep(time.time())

    queue = hub.local.queue
    (name,) = await queue.destinations()
    reports = [record.message for record in await queue.records(await queue.first(name))]
    await asyncio.gather(shop.local.outcomes.receive(HUB, reports), sweep())
    assert await endings(shop) == ["failed"]


async def test_only_one_letter_of_a_key_gets_a_late_failure(sites, pass_days):
    shop, hub = sites
    await miss_outcome(shop, hub, pass_days, 7)
    await shop.send("job", "k")
    await shop.fail_queue(102)
    await shop.dead("retry", "--all", "--ending", "undelivered")
    await shop.transfer(hub)
    await shop.local.outcomes.sweep(time.time())
    await settle(shop, hub)
    assert await endings(shop) == ["unconfirmed", "failed"]
    await paste(shop, hub)
    assert await jobs(hub) == ["next", "job"]


async def test_a_message_that_waited_at_a_closed_site_runs_once(sites, pass_days):
    shop, hub = sites
    await shop.send("job", "k")
    await shop.transfer(hub)
    await shop.send("job", "k")
    await shop.fail_queue(102)
    await shop.local.outcomes.sweep(time.time() + 3 * KEEP_S)
    pass_days(23)
    await settle(shop, hub)
    assert sorted(await endings(shop)) == ["interrupted", "undelivered"]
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
    assert await endings(shop) == ["unconfirmed"]
    await shop.local.outcomes.sweep(time.time() + 31 * DAY_S)
    assert not await shop.redis.exists(keys.SPARES)


async def fail_at_hub(shop, hub, key="k"):
    """Let a worker with a lease fail a message, so that the hub keeps a copy."""
    uid = await shop.send("job", key)
    await shop.transfer(hub)
    work = partial(hub.redis.eval, WORKER_SCRIPT, 1, lease_list("w", "1", "work"))
    response = {"ver": 1, "ref": uid, "dst": str(SHOP), "dat": "", "now": 0, "err": {"code": 7, "message": "no stock"}}
    await work("finish", await work("take", 60), json.dumps(response))
    await hub.take_input()


@pytest.mark.parametrize(("away_s", "kept"), [(KEEP_S - 60, []), (KEEP_S + 60, ["second-copy"])])
@pytest.mark.parametrize("sweeps_first", [False, True])
async def test_only_an_acknowledgement_within_keep_deletes_the_copy(sites, pass_days, away_s, kept, sweeps_first):
    shop, hub = sites
    await fail_at_hub(shop, hub)
    pass_days(away_s / DAY_S)
    if sweeps_first:
        await hub.local.reports.sweep(time.time())
        assert await endings(hub) == kept
    assert await hub.transfer(shop)
    assert not await hub.redis.exists(keys.COPY_DEADLINES, *await hub.redis.keys(FAILED_PREFIX + "*"))
    assert (await endings(shop), await endings(hub)) == (["failed"], kept)


async def fail_late(shop, hub, pass_days, key="k"):
    """Fail a message whose sender stays away until the hub shows its copy as a dead letter."""
    await fail_at_hub(shop, hub, key)
    pass_days(1)
    assert [await hub.local.reports.sweep(time.time()) for _ in range(2)] == [1, 0]
    assert await endings(hub) == ["second-copy"]


async def leftovers(hub):
    return await hub.redis.keys(FAILED_PREFIX + "*") + await hub.redis.keys(keys.LATE_LETTER_PREFIX + "*")


async def test_a_copy_uses_its_senders_room_until_it_is_taken_over(sites, pass_days):
    shop, hub = sites
    await fail_late(shop, hub, pass_days)
    state = keys.STATE_PREFIX + report_queue(SHOP)
    assert int(await hub.redis.hget(state, "failed")) > 0
    await hub.dead("retry", *EVERY_ENDING, "--take-over")
    assert int(await hub.redis.hget(state, "failed")) == 0


@pytest.mark.parametrize("action", ["purge --all --dry-run", "acknowledge", "purge --all"])
async def test_a_sender_that_lacks_the_content_leaves_the_retry_to_the_receiver(sites, pass_days, action):
    shop, hub = sites
    await fail_late(shop, hub, pass_days)
    await shop.redis.delete(*await shop.redis.keys(keys.SPARE_PREFIX + "*"))
    await hub.dead(*action.split())
    await settle(shop, hub)
    assert (await endings(hub), await leftovers(hub)) == (["failed"], [])
    await hub.dead("retry", *EVERY_ENDING, exit_code=0)
    await retry(shop, hub)
    assert (await jobs(hub), await endings(hub)) == (["job"], [])


@pytest.mark.parametrize("key", [None, "k"])
async def test_the_repair_leaves_a_last_copy_that_its_sender_may_have_superseded(sites, pass_days, key):
    shop, hub = sites
    await fail_late(shop, hub, pass_days, key)
    await shop.redis.delete(*await shop.redis.keys(keys.SPARE_PREFIX + "*"))
    await settle(shop, hub)
    assert bool(await hub.offers("retry")) == bool(await hub.dead("retry", "--all", exit_code=0)) == (key is None)


@pytest.mark.parametrize("action", ["purge --all --dry-run", "acknowledge", "purge --all"])
async def test_a_sender_that_returns_raises_no_second_alarm(sites, pass_days, action):
    shop, hub = sites
    await fail_late(shop, hub, pass_days)
    await hub.dead(*action.split())
    before = await hub.letters()
    await settle(shop, hub)
    assert (await hub.letters(), await leftovers(hub)) == (before, [])


async def test_a_sender_that_never_returns_leaves_the_retry_to_the_receiver(sites, pass_days):
    shop, hub = sites
    await fail_late(shop, hub, pass_days)
    pass_days(31)
    await hub.durable._sender._sweep()
    await hub.dead("retry", *EVERY_ENDING, exit_code=0)
    assert (await jobs(hub), await endings(hub), await leftovers(hub)) == (["job"], [], [])


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("has_returned", [False, True])
async def test_retrying_each_letter_at_both_sites_runs_a_late_failure_once(sites, pass_days, key, has_returned):
    shop, hub = sites
    await fail_late(shop, hub, pass_days, key)
    if has_returned:
        await settle(shop, hub)
    assert await hub.dead("retry", *await hub.letters(), exit_code=0) == []
    assert hub._inspect(lambda store: [letter.is_late_copy for letter in store.letters()]) == [True]
    await settle(shop, hub)
    await retry(shop, hub)
    assert await jobs(hub) == ["job"]


async def test_a_repeat_of_the_key_does_not_show_that_the_sender_has_no_letter(sites, pass_days):
    shop, hub = sites
    await fail_late(shop, hub, pass_days)
    await settle(shop, hub)
    await shop.send("job", "k")
    await settle(shop, hub)
    await hub.dead("retry", *EVERY_ENDING)
    await retry(shop, hub)
    assert await jobs(hub) == ["job"]


async def test_a_former_version_finds_the_copy_and_no_list_to_retry_its_letter_into(sites, pass_days):
    shop, hub = sites
    await fail_late(shop, hub, pass_days)
    (letter,) = (await hub.letters()).values()
    assert await hub.redis.get(f"{FAILED_PREFIX}{SHOP} {letter[b'uid'].decode()}") == letter[b"raw"]
    assert (letter[b"kind"], letter.get(b"list")) == (b"unfinished", None)


async def test_a_deadline_whose_report_a_former_version_has_sent_leaves_no_letter(sites, pass_days):
    shop, hub = sites
    await fail_at_hub(shop, hub)
    deadlines = dict(await hub.redis.zrange(keys.COPY_DEADLINES, 0, -1, withscores=True))
    await settle(shop, hub)
    await hub.redis.zadd(keys.COPY_DEADLINES, deadlines)
    pass_days(1)
    await settle(shop, hub)
    assert (await endings(hub), await hub.redis.exists(keys.COPY_DEADLINES)) == ([], 0)


async def test_a_report_that_a_former_version_has_queued_keeps_its_copy_too(sites, pass_days):
    shop, hub = sites
    await fail_at_hub(shop, hub)
    assert await hub.redis.delete(keys.COPY_DEADLINES)
    pass_days(1)
    await settle(shop, hub)
    assert await endings(hub) == ["second-copy"]


@pytest.mark.parametrize("key", [None, "k"])
async def test_after_the_receivers_retry_the_sender_is_not_told_that_the_work_failed(sites, pass_days, key):
    shop, hub = sites
    await fail_late(shop, hub, pass_days, key)
    await hub.dead("retry", "--take-over", *await hub.letters())
    assert (await hub.start_job())["ref"]
    await hub.durable._sender._sweep()
    await settle(shop, hub)
    assert (await endings(shop), await endings(hub)) == (["unconfirmed"], [])
    assert [has_warning for _, has_warning in await shop.offers("retry")] == [True]
    await retry(shop, hub)
    assert await jobs(hub) == ([] if key else ["job"])


@pytest.mark.parametrize("sweeps_first", [False, True])
async def test_retrying_all_letters_at_both_sites_runs_a_late_failure_once(sites, pass_days, sweeps_first):
    shop, hub = sites
    await fail_at_hub(shop, hub)
    pass_days(1)
    await hub.local.reports.sweep(time.time() if sweeps_first else 0)
    await hub.transfer(shop)
    assert await hub.dead("retry", *EVERY_ENDING, exit_code=0) == []
    await retry(shop, hub)
    assert (await jobs(hub), await endings(hub)) == (["job"], ["second-copy"])
