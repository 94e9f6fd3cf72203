"""Cancelling a message by the uid that it had before `dead retry`, on the real scripts."""

import json

import pytest

from rmb_peer.durable import keys
from rmb_peer.durable.resending import former_uids
from rmb_peer.queues.keys import CANCELLATIONS
from tests.support.stepped_sites import EVERY_ENDING, HUB, SHOP, job_of, settle, stepped_sites


@pytest.fixture
async def sites(store_of_worker):
    async with stepped_sites(store_of_worker) as made:
        yield made


async def jobs(hub):
    return list(map(job_of, await hub.waiting()))


async def fail_and_retry(shop, hub, code):
    await settle(shop, hub)
    await hub.respond(await hub.start_job(), code)
    await settle(shop, hub)
    assert await shop.dead("retry", *EVERY_ENDING)


@pytest.mark.parametrize("key", [None, "k"])
async def test_a_retry_is_removed_at_its_sender_and_others_stay(sites, key):
    shop, hub = sites
    uid = await shop.send("cancelled", key)
    await shop.send("wanted")
    await shop.fail_queue(102)
    await shop.dead("retry", *EVERY_ENDING)
    (result,) = await shop.cancel(uid=uid)
    assert (result["site"], result["outcome"], result["may_have_run"]) == (HUB, "removed", True)
    await settle(shop, hub)
    assert (await jobs(hub), await shop.letters()) == (["wanted"], {})


@pytest.mark.parametrize("key", [None, "k"])
async def test_the_last_of_several_retries_is_removed_at_its_receiver(sites, key):
    shop, hub = sites
    uid = await shop.send("job", key)
    for code in (500, 504):
        await fail_and_retry(shop, hub, code)
    await settle(shop, hub)
    (retry,) = await hub.waiting()
    assert [(one["uid"], one["outcome"]) for one in await shop.cancel(uid=uid)] == [(retry["ref"], "sent")]
    assert await hub.read_cancellations(shop) == ["removed"]


async def test_each_site_has_one_result_whether_or_not_its_copy_was_retried(sites):
    shop, _ = sites
    uid = await shop.send("job", dst=[HUB, 3])
    await shop.fail_queue(102)
    await shop.dead("retry", *EVERY_ENDING)
    results = {one["site"]: (one["uid"] == uid, one["outcome"]) for one in await shop.cancel(uid=uid)}
    assert results == {HUB: (False, "removed"), 3: (True, "removed")}


async def test_an_unconfirmed_attempt_is_cancelled_and_its_retry_is_named(sites):
    """An operator may do that so that only one of the two attempts runs."""
    shop, hub = sites
    uid = await shop.send("job")
    await shop.transfer(hub)
    await shop.redis.zadd(keys.AWAITED_DEADLINES, {f"{HUB} {uid}": 0})
    await settle(shop, hub)
    assert [one[b"ending"] for one in (await shop.letters()).values()] == [b"unconfirmed"]
    await shop.dead("retry", *EVERY_ENDING)
    await settle(shop, hub)
    _, retry = await hub.waiting()
    (result,) = await shop.cancel(uid=uid)
    await settle(shop, hub)
    assert await hub.waiting() == [retry]
    assert (result["uid"], result["outcome"], retry["ref"] in result["detail"]) == (retry["ref"], "unconfirmed", True)


@pytest.mark.parametrize("key", [None, "k"])
async def test_a_cancellation_from_before_the_retry_spares_it(sites, key):
    shop, hub = sites
    uid = await shop.send("job", key)
    await shop.fail_queue(102)
    await shop.redis.lpush(CANCELLATIONS, json.dumps({"uid": uid, "confirm": "results"}))
    await shop.dead("retry", *EVERY_ENDING)
    assert [one["outcome"] for one in await shop.cancel()] == ["unconfirmed"]
    await settle(shop, hub)
    assert await jobs(hub) == ["job"]
    assert [one["outcome"] for one in await shop.cancel(uid=uid)] == ["sent"]


async def test_only_the_latest_retries_are_remembered(sites, monkeypatch):
    shop, _ = sites
    monkeypatch.setattr(former_uids, "RETRIES_MAX", 2)
    uids = [await shop.send(job) for job in "abc"]
    await shop.fail_queue(102)
    await shop.dead("retry", *EVERY_ENDING)
    assert [(await shop.cancel(uid=uid))[0]["outcome"] for uid in uids] == ["unknown", "removed", "removed"]
    assert min([await shop.redis.ttl(name) for name in (keys.RETRIES, keys.RETRIES_IN_ORDER)]) > 0


@pytest.mark.parametrize("retry_count", [1, 2])
async def test_an_unconfirmed_attempt_is_cancelled_after_its_key_has_kept_the_retry_out(sites, retry_count):
    shop, hub = sites
    uid = await shop.send("job", "k")
    await shop.transfer(hub)
    await shop.redis.zadd(keys.AWAITED_DEADLINES, {f"{HUB} {uid}": 0})
    await settle(shop, hub)
    for _ in range(retry_count):
        assert await shop.dead("retry", *await shop.letters())
        await settle(shop, hub)
    assert [(one["uid"], one["site"], one["outcome"]) for one in await shop.cancel(uid=uid)] == [(uid, HUB, "sent")]
    await hub.read_cancellations(shop)
    (result,) = await shop.take_responses(hub)
    assert (result["uid"], result["outcome"], result["may_have_run"]) == (uid, "removed", True)
    assert await jobs(hub) == []


async def test_an_equal_superseding_message_runs_after_the_retry_was_cancelled(sites):
    shop, hub = sites
    uid = await shop.send("job", "k", supersede=True)
    await fail_and_retry(shop, hub, 500)
    await settle(shop, hub)
    await shop.cancel(uid=uid)
    for _ in range(2):
        await settle(shop, hub)
        await shop.send("job", "k", supersede=True)
    await settle(shop, hub)
    assert (await jobs(hub), await shop.letters()) == (["job"], {})


async def test_a_repeated_removal_gets_the_same_outcome(sites):
    """A sender that has missed the first response would otherwise warn that the message may have run."""
    shop, hub = sites
    taken, waiting = await shop.send("taken", "a"), await shop.send("waiting", "b")
    await settle(shop, hub)
    await hub.start_job()
    for _ in range(2):
        assert [await hub.durable.receiver.remove_replaced(SHOP, uid, "work") for uid in (taken, waiting)] == [
            False,
            True,
        ]
        await settle(shop, hub)
