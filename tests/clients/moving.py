"""Behaviours of replacing and cancelling a sent message, with gateways and with the library's fake."""

import json

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.codec.cancel_messages import CancelResult, confirmation_json
from tests.clients.calling import failure, time_in
from tests.clients.own_redis import own_redis
from tests.support.waiting import until


async def send_keyed(bench, payload, key, in_s=None, **fields):
    if in_s is not None:
        fields["not_before"] = time_in(in_s).isoformat()
    receipt = await bench.ask("send", json=payload, key=key, keep=7200, **fields)
    assert "uid" in receipt
    return receipt["uid"]


async def cancel_one(bench, **fields):
    outcome = await bench.ask("cancel", **fields)
    assert "results" in outcome
    [result] = outcome["results"]
    return result["uid"] or None, result["outcome"]


async def _move_and_cancel(bench, expect_run):
    """`expect_run` checks the payload of the next message that a handler gets."""
    first = await send_keyed(bench, "first", "by-uid", 3600)
    repeat = await send_keyed(bench, "repeat", "by-uid")
    keyed = await send_keyed(bench, "keyed", "by-key", 3600)
    await send_keyed(bench, "original", "moved", 3600)
    await send_keyed(bench, "postponed", "moved", 5400, replace=True)
    for _ in range(2):
        await send_keyed(bench, "brought forward", "moved", replace=True)
    await expect_run("brought forward")
    assert await cancel_one(bench, uid=repeat) == (repeat, "unconfirmed")
    assert await cancel_one(bench, uid=first) == (first, "removed")
    assert await cancel_one(bench, key="by-key") == (keyed, "removed")
    assert await cancel_one(bench, key="unused") == (None, "unknown")
    for key in ("by-uid", "by-key"):
        await send_keyed(bench, "its key is free", key)
        await expect_run("its key is free")
    assert "key" in (await bench.ask("send", json=1, replace=True))["error"]["message"]
    assert "error" in await bench.ask("cancel", site="@shops", key="moved")


async def wait_for_deliveries(bench):
    """Return when the sender knows of each earlier delivery, and so which messages were repeats."""
    receipts = bench.new_path().name
    message = {"cmd": "marker", "dst": "porto", "json": 0, "keep": 7200, "one_way": True}
    await bench.lisbon.redis.lpush(keys.LOCAL_REQUESTS, json.dumps(message | {"ret": receipts, "receipt": "delivered"}))
    await until(lambda: bench.lisbon.redis.llen(receipts), equals=2)


async def waiting_message_is_replaced_or_cancelled(bench):
    async def expect_run(payload):
        request = await bench.request()
        assert request["json"] == payload
        await bench.respond(request)
        await wait_for_deliveries(bench)

    await _move_and_cancel(bench, expect_run)


async def fake_treats_messages_as_the_gateways_do(bench):
    async def expect_run(*payloads, in_s=0):
        assert await bench.ask("due", not_before=time_in(in_s).isoformat()) == {"ran": list(payloads)}

    if bench.language.name == "python":
        pytest.skip("rmb_peer.testing has its own tests")
    assert not await bench.open("fake")
    await _move_and_cancel(bench, expect_run)
    assert failure(await bench.ask("send", json="too late", key="moved", replace=True))[0] == 409
    assert failure(await bench.ask("send", command="other", json=1, key="moved"))[0] == 409
    assert failure(await bench.ask("send", json=1, not_before=time_in(14 * 86400).isoformat())) == (400, False)
    for site, in_s in (("porto", 6000), ("faro", 2000), ("braga", 1000)):
        await send_keyed(bench, site, "shared", in_s, site=site)
    await expect_run("braga", "faro", in_s=3000)
    await expect_run("porto", in_s=7200)


async def cancellation_reports_each_site(bench):
    """The test is the gateway."""

    async def confirm(*entries):
        cancellation = json.loads(await until(lambda: redis.rpop(keys.CANCELLATIONS)))
        await redis.lpush(cancellation["confirm"], *map(confirmation_json, entries))
        return cancellation

    if bench.language.name == "python":
        pytest.skip("the SDK waits for a real gateway")
    async with own_redis(bench) as servers:
        redis = servers.primary.client
        assert not await bench.open(servers.url)
        bench.begin("cancel", site="7", key="k")
        cancellation = await confirm([CancelResult(None, None, "invalid", "a reason")])
        assert failure(await bench.outcome()) == (400, False)
        assert cancellation["dst"] == [7]
        assert not await redis.exists(cancellation["confirm"])

        for timeout_s in (1, 8, 40):  # the next one, if the machine was too slow
            bench.begin("cancel", uid="u", timeout=timeout_s)
            await confirm([CancelResult("u", site, "sent") for site in (7, "faro")], [CancelResult("u", 7, "stopped")])
            outcomes = {str(one["site"]): one["outcome"] for one in (await bench.outcome())["results"]}
            if "stopped" in outcomes.values():
                break
        assert outcomes == {"7": "stopped", "faro": "unconfirmed"}

        bench.begin("cancel", uid="u")
        stated = {7: {"may_have_run": False}, 8: {"may_have_run": True}, 9: {}}  # 0.10.0 omits it
        results = [{"uid": "u", "site": site, "outcome": "removed", "detail": None} | stated[site] for site in stated]
        cancellation = json.loads(await until(lambda: redis.rpop(keys.CANCELLATIONS)))
        await redis.lpush(cancellation["confirm"], json.dumps({"results": results}))
        assert [one["may_have_run"] for one in (await bench.outcome())["results"]] == [False, True, True]
        await bench.close()
