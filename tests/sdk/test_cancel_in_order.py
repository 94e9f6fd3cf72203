"""`cancel` with `in_order`: its place in the input list, and how it reads what a gateway may push."""

import asyncio
import json

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.codec.cancel_messages import CancelResult, confirmation_json
from rmb_peer.sdk import Client, GatewayError
from rmb_peer.sdk.cancelling import NOT_TAKEN
from tests.support.schemas import faults
from tests.support.waiting import PATIENCE_S, until_slowly


async def cancel(redis_url, redis, sites, entries, timeout_s=PATIENCE_S):
    async def respond():
        _, raw = await redis.brpop([keys.LOCAL_REQUESTS], PATIENCE_S)
        request = json.loads(raw)
        assert faults("ordered_cancellation", request) == []
        assert request["ret"] == request["confirm"]
        await redis.lpush(request["confirm"], *entries)

    async with Client(redis_url) as client:
        cancelling = client.cancel(key="k", sites=sites, in_order=True, timeout_s=timeout_s)
        results, _ = await asyncio.gather(cancelling, respond())
    return results


def confirmations(*results):
    return [confirmation_json([one]) for one in results]


@pytest.mark.parametrize("waits", [False, True])
async def test_it_keeps_its_place_among_unawaited_sends(redis_url, redis, waits):
    async with Client(redis_url, wait_for_gateway=waits) as client:
        tasks = []
        for number in range(10):
            tasks.append(asyncio.create_task(client.send("lisbon", "remind", key=f"send {number}", supersede=True)))
            tasks.append(asyncio.create_task(client.cancel(key=f"cancel {number}", sites=["lisbon"], in_order=True)))
        await until_slowly(lambda: redis.llen(keys.LOCAL_REQUESTS), equals=len(tasks))
        pushed = map(json.loads, reversed(await redis.lrange(keys.LOCAL_REQUESTS, 0, -1)))
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    expected = [f"{verb} {number}" for number in range(10) for verb in ("send", "cancel")]
    assert [one.get("cancel") or one["key"] for one in pushed] == expected


@pytest.mark.parametrize("in_order", [False, True])
async def test_it_follows_a_send_whose_task_has_not_begun(redis_url, redis, in_order):
    async with Client(redis_url) as client:
        sending = asyncio.create_task(client.send("lisbon", "remind", key="k"))
        await client.cancel(key="k", sites=["lisbon"], in_order=in_order, timeout_s=0.05)
        await until_slowly(lambda: redis.llen(keys.LOCAL_REQUESTS), equals=1 + in_order)
        sent = json.loads(await redis.rpop(keys.LOCAL_REQUESTS))
        cancellation = json.loads(await redis.rpop(keys.LOCAL_REQUESTS if in_order else keys.CANCELLATIONS))
        sending.cancel()
        await asyncio.wait([sending])
    assert sent["key"] == "k"
    assert cancellation["cancel" if in_order else "refs"] == ("k" if in_order else [sent["ref"]])


@pytest.mark.parametrize("step", [1, -1])
async def test_it_waits_for_the_outcome_at_each_site(redis_url, redis, step):
    unknown, removed = CancelResult(None, 8, "unknown"), CancelResult("u", 7, "removed")
    entries = confirmations(unknown, *[CancelResult("u", 7, "sent"), removed][::step], unknown)
    assert await cancel(redis_url, redis, ["lisbon", "porto", 8, 8], entries) == [unknown, removed, unknown]


@pytest.mark.slow
async def test_what_is_open_at_the_timeout_is_unconfirmed(redis_url, redis):
    sent, silent = await cancel(redis_url, redis, [7, 8], confirmations(CancelResult("u", 7, "sent")), timeout_s=2)
    assert (sent.site, sent.outcome) == (7, "unconfirmed")
    assert silent == CancelResult(None, None, "unconfirmed", NOT_TAKEN)


async def test_a_gateway_that_lacks_it_is_named(redis_url, redis):
    rejection = json.dumps({"src": "", "err": {"code": 400, "message": "malformed request: `json` is missing"}})
    with pytest.raises(GatewayError, match="the gateway is too old for this library"):
        await cancel(redis_url, redis, ["lisbon"], [rejection])


@pytest.mark.parametrize("target", [{"uid": "u"}, {"key": "k"}, {"key": "k", "sites": ["@shops"]}])
async def test_it_needs_a_key_and_sites(redis_url, redis, target):
    async with Client(redis_url) as client:
        with pytest.raises(ValueError, match=r"key|site"):
            await client.cancel(**target, in_order=True)
    assert not await redis.exists(keys.LOCAL_REQUESTS)
