"""Copies on a real Redis: the gateway rejects new messages, and deletes no copy of an accepted one."""

import asyncio
import json
import random
import time

import pytest

from rmb_peer.durable import keys, quota
from rmb_peer.durable.base import Outcome
from rmb_peer.durable.ending import outcomes
from rmb_peer.inspection.health import _dead_letter_problems
from rmb_peer.protocol.pb.durable_pb2 import Message
from rmb_peer.queues.codec.messages import parse_request
from rmb_peer.queues.dead.dead_letters import DeadLetterLimits, DeadLetterTrimmer, DurableQuota
from rmb_peer.queues.dead.dead_totals import read_totals
from rmb_peer.queues.keys import DEAD
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.durable.test_local_programs import BYTES_MAX, DAY_S
from tests.durable.test_local_programs import site as site
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def deliver(site, twin):
    """Acknowledge the queue of a twin, and return the uids of its messages."""
    ids = await site.local.queue.first(str(twin))
    records = await site.local.queue.records(ids) if ids else []
    await site.local.conclude([Outcome(*pair, twin) for pair in zip(ids, records, strict=True)])
    return [one.uid for one in ids]


async def send_delivered(site, twin, size_bytes, **fields):
    uid = await site.send(dst=twin, json="x" * size_bytes, one_way=True, **fields)
    await deliver(site, twin)
    return uid


async def as_stored_by_0_10(site):
    """Let each copy expire with its wait."""
    await site.redis.zadd(
        keys.SPARES, dict(await site.redis.zrange(keys.AWAITED_DEADLINES, 0, -1, withscores=True)), xx=True
    )


async def last_error(site):
    return json.loads(await site.redis.lpop("ret"))["err"]["message"]


async def contents_after_random_traffic(site, seed):
    """Return for each accepted one-way message whether its dead letter has the payload. They all fail."""
    chance = random.Random(seed)
    payloads, unfinished, has_content = {}, [], []

    def restart():
        if seed % 3:
            site.start({}, bytes_max=chance.choice([30_000, 60_000, 90_000]))
        else:
            site.start_on_small_disk()

    async def deliver_to(twin):
        unfinished.extend((twin, uid) for uid in await deliver(site, twin) if uid in payloads)

    async def fail(twin, uid):
        await site.report(uid, twin, Message.FINISHED, error_code=7)
        ((_, letter),) = await site.redis.xrevrange(DEAD, count=1)
        assert letter[b"uid"].decode() == uid
        content = letter[b"raw"] and json.loads(parse_request(letter[b"raw"]).payload)
        has_content.append(content == payloads[uid])

    restart()
    for number in range(120):
        twin = chance.choice([7, 8, 9])
        match chance.choices(["send", "deliver", "outcome", "report", "fail", "restart"], [8, 6, 4, 2, 1, 1])[0]:
            case "send":
                payload = f"{number}-" + "x" * chance.choice([10, 2000, 9000, 25_000])
                fields = {"key": f"k{number}"} if chance.random() < 0.3 else {}
                twins = chance.sample([7, 8, 9], chance.randint(1, 3))
                keep_s = chance.choice([60, DAY_S, 7 * DAY_S])
                payloads[await site.send(dst=twins, json=payload, one_way=True, keep=keep_s, **fields)] = payload
            case "deliver":
                await deliver_to(twin)
            case "outcome":
                uid = await site.send(dst=twin, key=f"k{number}", keep=chance.choice([60, 30 * DAY_S]))
                await site.report(uid, twin, payload=b"1" * chance.choice([10, 3000, 6000]))
            case "report":
                await site.receive(f"r{number}")
                await site.respond(f"r{number}", b"1" * 8000)
            case "fail" if unfinished:
                await fail(*unfinished.pop(chance.randrange(len(unfinished))))
            case "restart":
                restart()
    for twin in (7, 8, 9):
        await deliver_to(twin)
    for twin, uid in unfinished:
        await fail(twin, uid)
    return has_content


@pytest.mark.ci_rows("2")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_every_failed_message_has_its_content(site, seed):
    has_content = await contents_after_random_traffic(site, seed)
    assert len(has_content) >= 5
    assert all(has_content)
    assert not [field for field in await site.redis.hkeys(keys.TOTALS) if field.startswith(b"spare:")]


async def test_copies_use_both_quotas_until_their_messages_end(site):
    first = await send_delivered(site, 7, 15_000)
    await send_delivered(site, 7, 15_000)
    assert "--durable-share). The copies of delivered one-way messages use 5" in await last_error(site)
    await send_delivered(site, 8, 15_000)
    await send_delivered(site, 9, 15_000)
    assert "--durable-bytes-max). The copies of delivered one-way messages use 30" in await last_error(site)
    await site.report(first, kind=Message.FINISHED)
    await send_delivered(site, 9, 15_000, receipt="accepted")
    assert await site.told() == ["accepted"]


async def test_a_quarter_of_the_quota_in_copies_leaves_the_whole_share(site):
    await send_delivered(site, 7, BYTES_MAX // 4 - 1000)
    await site.send(json="x" * (BYTES_MAX // 2 - 1000), receipt="accepted")
    assert await site.told() == ["accepted"]


async def test_copies_beyond_the_quota_stay_and_keep_new_messages_out(site):
    site.start({}, bytes_max=10 * BYTES_MAX)
    uids = [await send_delivered(site, 7, 15_000) for _ in range(5)]
    await as_stored_by_0_10(site)
    site.start({})
    await site.send(receipt="accepted")
    for uid in uids:
        await site.report(uid, kind=Message.FINISHED, error_code=7)
    await site.send(receipt="accepted")
    assert await site.told() == [429, *[7] * 5, "accepted"]
    assert [bool(letter) for letter in await site.letters()] == [True] * 5


async def test_copies_do_not_reject_a_response(site):
    for twin in (7, 8):
        await send_delivered(site, twin, 18_000)
    await site.receive("u")
    await site.respond("u", b"1" * 15_000)
    assert int(await site.redis.hget(keys.TOTALS, "bytes")) > 15_000


async def test_outcomes_have_their_own_room_behind_a_copy_of_0_10(site):
    uid = await send_delivered(site, 7, 15_000, keep=60)
    await as_stored_by_0_10(site)
    for key in "abcdefgh":
        await site.report(await site.send(dst=8, key=key), 8, payload=json.dumps("x" * 4000).encode())
    assert await site.told() == ["x" * 4000] * 8
    assert await site.redis.zcard(keys.SPARES) == 1 + 2
    await site.report(uid, kind=Message.FINISHED, error_code=7)
    assert [bool(letter) for letter in await site.letters()] == [True]


async def test_a_copy_outlasts_a_sweep_that_does_not_reach_its_wait(site, monkeypatch):
    monkeypatch.setattr(outcomes, "SWEEP_COUNT", 1)
    await site.send(keep=60)
    await send_delivered(site, 7, 10)
    await as_stored_by_0_10(site)
    while await site.local.outcomes.sweep(time.time() + 30 * DAY_S):
        pass
    assert [bool(letter) for letter in await site.letters()] == [True]
    assert not await site.redis.exists(keys.SPARES)


async def test_a_destination_with_only_copies_is_nearly_full(site, monkeypatch):
    monkeypatch.setattr(quota, "NEAR_EVERY_S", 0.01)
    for _ in range(2):
        await send_delivered(site, 7, 13_000)
    await send_delivered(site, 8, 5000)
    watching = asyncio.create_task(site.quota.watch(lambda *words: site.client.call(words)))
    try:
        await until(lambda: site.quota.nearly_full == ["7"])
    finally:
        await end_tasks([watching])


async def test_the_warning_says_what_happens_at_the_limit(site):
    async def warnings(bytes_max=BYTES_MAX):
        trimmer = DeadLetterTrimmer(site.client, DeadLetterLimits())
        limits = 50, keys.TOTALS, keys.DEADLINES, quota.OVERHEAD_BYTES
        trimmer.durable = DurableQuota(lambda: asyncio.sleep(0, bytes_max), *limits)
        await trimmer.trim()
        summary = (await read_totals(site.redis.execute_command)).summary()
        return [repr(one) for one in _dead_letter_problems(summary)]

    await site.report(await site.send(key="a"), payload=b"1" * 9000)
    for twin in (7, 8):
        await send_delivered(site, twin, 14_000)
    assert not await warnings()  # the outcome does not count
    await send_delivered(site, 9, 6000)
    (warning,) = await warnings()
    assert "are rejected" in warning
    assert not await warnings(bytes_max=0)
