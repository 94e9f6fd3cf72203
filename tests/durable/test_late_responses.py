"""One-way messages whose worker responds late or never, on the real scripts."""

import json
import time

import pytest

from rmb_peer.durable import keys
from rmb_peer.durable.ending.key_search import key_name
from rmb_peer.durable.local_messages import failure_report
from rmb_peer.protocol.pb.durable_pb2 import Message, Record
from tests.durable.test_keys import endings, jobs
from tests.durable.test_keys import sites as sites
from tests.support.stepped_sites import EVERY_ENDING, HUB, KEEP_S, settle


async def time_out(shop, hub, key=None):
    """Return a request that a worker has taken, and whose timeout waits at the hub."""
    await shop.send("job", key, receipt=None)
    return await take_too_long(shop, hub)


async def take_too_long(shop, hub):
    await shop.transfer(hub)
    request = await hub.start_job()
    assert await hub.local.reports.sweep(time.time() + KEEP_S + 60)
    return request


async def errors(shop):
    return [json.loads(entry)["err"]["code"] for entry in await shop.redis.rpop("ret", 100) or ()]


@pytest.mark.parametrize("key", [None, "k"])
async def test_a_message_without_a_response_fails_and_one_retry_runs_it(sites, key):
    shop, hub = sites
    await time_out(shop, hub, key)
    await hub.transfer(shop, loses_ack=True)
    letters = await shop.letters()
    await settle(shop, hub)
    assert (await shop.letters(), await endings(shop), await errors(shop)) == (letters, ["interrupted"], [504])
    await shop.dead("retry", *EVERY_ENDING)
    request = await take_too_long(shop, hub)
    await settle(shop, hub)
    assert await endings(shop) == ["interrupted"]
    await hub.respond(request)
    await settle(shop, hub)
    assert await endings(shop) == []


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("is_one_batch", [False, True])
@pytest.mark.parametrize(("code", "corrected"), [(None, []), (7, ["failed"])])
async def test_the_first_late_response_corrects_the_letter(sites, key, is_one_batch, code, corrected):
    shop, hub = sites
    request = await time_out(shop, hub, key)
    if not is_one_batch:
        await settle(shop, hub)
    await hub.respond(request, code)
    await hub.respond(request, 8)
    await hub.transfer(shop, loses_ack=True)
    await settle(shop, hub)
    assert (await endings(shop), await errors(shop)) == (corrected, [504])
    assert not await hub.redis.keys(keys.UNANSWERED_PREFIX + "*") + await shop.redis.keys("* overdue")
    if key:
        await shop.send("job", key, receipt=None)
        await settle(shop, hub)
        assert await errors(shop) == [code] * bool(code)
    await shop.dead("retry", *EVERY_ENDING)
    await settle(shop, hub)
    assert await jobs(hub) == ["job"] * bool(code)


@pytest.mark.parametrize(("code", "left"), [(None, []), (7, ["interrupted"])])
async def test_only_a_success_changes_an_acknowledged_letter(sites, code, left):
    shop, hub = sites
    request = await time_out(shop, hub)
    await settle(shop, hub)
    await shop.dead("acknowledge")
    await hub.respond(request, code)
    await settle(shop, hub)
    assert await endings(shop) == left


@pytest.mark.parametrize("is_retried", [False, True])
async def test_an_unconfirmed_letter_is_corrected_twice(sites, is_retried):
    shop, hub = sites
    request = await time_out(shop, hub, "k")
    await shop.local.outcomes.sweep(time.time() + 3 * KEEP_S)
    if is_retried:
        await shop.dead("retry", *EVERY_ENDING)
    await hub.transfer(shop)
    assert await endings(shop) == ([] if is_retried else ["interrupted"])
    await hub.respond(request)
    await hub.transfer(shop)
    await settle(shop, hub)
    assert (await endings(shop), await jobs(hub)) == ([], [])


@pytest.mark.parametrize(("stored_by", "told"), [("nobody", []), ("0.10.0", []), ("this release", [504])])
async def test_a_repeat_gets_an_error_only_if_its_first_message_has_failed(sites, stored_by, told):
    shop, hub = sites
    await time_out(shop, hub, "k")
    await settle(shop, hub)
    await errors(shop)
    name = keys.SPARE_PREFIX + key_name(HUB, b"k")
    if stored_by == "nobody":
        await shop.redis.delete(name)
    elif stored_by == "0.10.0":
        unanswered = failure_report(Message(uid="u", one_way=True), 504, "no response", no_response=True)
        await shop.redis.set(name, Record(message=unanswered).SerializeToString())
    await shop.send("job", "k", receipt=None)
    await settle(shop, hub)
    assert (await errors(shop), await endings(shop)) == (told, ["interrupted"])
