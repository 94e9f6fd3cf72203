"""Whether a cancellation's result says that a worker may have had a version of its key, on the real scripts."""

import hashlib
import time

import pytest

from rmb_peer.durable import keys
from rmb_peer.durable.backlog import find_ids
from rmb_peer.queues.keys import TRIES_PREFIX
from tests.durable.test_generations import DAY_S, cancel_in_order, run_one
from tests.durable.test_keys import endings, jobs
from tests.durable.test_keys import sites as sites
from tests.support.stepped_sites import EVERY_ENDING, HUB, LIST, settle


async def respond(shop, hub):
    """Let the hub process the cancellations, and return the results that its responses give."""
    await hub.read_cancellations(shop)
    return await shop.take_responses(hub)


async def amend(shop, hub, job):
    uid = await shop.send(job, "k", supersede=True)
    await shop.cancel()
    await respond(shop, hub)
    return uid


async def last_result(shop, hub, how, uid):
    if how == "in order":
        await cancel_in_order(shop)
    results = await shop.cancel(**{"in order": {}, "key": {"key": "k", "dst": HUB}, "uid": {"uid": uid}}[how])
    result = [*results, *await respond(shop, hub)][-1]
    return result["outcome"], result["may_have_run"]


@pytest.mark.parametrize("how", ["in order", "key", "uid"])
@pytest.mark.parametrize("is_delivered", [False, True])
@pytest.mark.parametrize("first", ["queued", "waiting", "taken", "finished", "failed"])
async def test_the_result_knows_what_became_of_the_first_of_three_versions(sites, first, is_delivered, how):
    shop, hub = sites
    await shop.send("first", "k", supersede=how != "key")
    if first != "queued":
        await settle(shop, hub)
    if first == "taken":
        await hub.start_job()
    elif first in ("finished", "failed"):
        await run_one(shop, hub, 7 if first == "failed" else None)
    await amend(shop, hub, "second")
    uid = await amend(shop, hub, "third")
    if is_delivered:
        await settle(shop, hub)
    assert await last_result(shop, hub, how, uid) == ("removed", first not in ("queued", "waiting"))


@pytest.mark.parametrize("job", ["first", "second"])
async def test_a_run_is_remembered_after_its_outcome_has_expired(sites, job):
    shop, hub = sites
    await amend(shop, hub, "first")
    await run_one(shop, hub)
    await shop.local.outcomes.sweep(time.time() + 20 * DAY_S)
    shop.restart()
    assert await last_result(shop, hub, "in order", await amend(shop, hub, job)) == ("removed", True)


async def test_a_version_counts_while_its_site_has_not_responded(sites):
    shop, hub = sites
    await shop.send("first", "k", supersede=True)
    await settle(shop, hub)
    await shop.send("second", "k", supersede=True)
    await cancel_in_order(shop)
    assert [(one["outcome"], one["may_have_run"]) for one in await shop.cancel()] == [("removed", True)]


@pytest.mark.parametrize("doubt", [None, "returned by a worker", "retried letter", "receiver of 0.10.0"])
async def test_a_message_that_its_site_removes(sites, doubt):
    shop, hub = sites
    uid = await shop.send("job", "k")
    if doubt == "retried letter":
        await run_one(shop, hub, 7)
        await shop.dead("retry", *EVERY_ENDING)
    await settle(shop, hub)
    if doubt == "returned by a worker":
        await hub.redis.set(TRIES_PREFIX + hashlib.sha1(await hub.redis.lindex(LIST, 0)).hexdigest(), 1)
    await shop.cancel(key="k", dst=HUB)
    await hub.read_cancellations(shop)
    if doubt == "receiver of 0.10.0":
        hub.responses[uid] = b'{"outcome":"removed"}'
    (result,) = await shop.take_responses(hub)
    assert (result["outcome"], result["may_have_run"]) == ("removed", doubt is not None)


async def test_the_proof_expires_with_its_generation(sites):
    shop, hub = sites
    await amend(shop, hub, "job")
    assert await shop.redis.hlen(keys.UNSTARTED) == 1
    await shop.local.outcomes.sweep(time.time() + 40 * DAY_S)
    assert not await shop.redis.exists(keys.UNSTARTED)


async def test_a_failed_version_runs_once_more_if_it_is_sent_again(sites):
    shop, hub = sites
    await amend(shop, hub, "job")
    await run_one(shop, hub, 7)
    for _ in range(2):
        await amend(shop, hub, "job")
    await settle(shop, hub)
    assert (await jobs(hub), await endings(shop)) == (["job"], [])


async def test_a_message_whose_file_is_on_its_way_is_removed_and_its_site_is_told(sites):
    shop, _ = sites
    uid = await shop.send("scan", "k")
    (message,) = await find_ids(shop.local.queue.call, uid)
    await shop.local.queue.note(message.destination, "sent", 2**40)
    await shop.local.queue.note(message.destination, "unfinished", str(message))
    (result,) = await shop.cancel(uid=uid)
    assert (result["outcome"], result["may_have_run"], len(shop.at_relay)) == ("removed", False, 1)
