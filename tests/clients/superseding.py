"""Behaviours of superseding a message and of cancelling in order, with gateways and with the library's fake."""

import json
import signal

import pytest

from rmb_peer.durable.ending.key_search import outcome_of
from rmb_peer.queues import keys
from tests.clients.calling import failure, rejection, time_in
from tests.clients.moving import cancel_one, send_keyed, wait_for_deliveries
from tests.clients.own_redis import own_redis
from tests.support.waiting import FACTOR, until

IN_TIME = ("removed", "not-found")  # the second, if the cancellation reaches the site before the message


async def _supersede_and_cancel(bench, expect_run, in_time):
    """`expect_run` checks the next payload that a handler gets. `in_time` has the outcomes for a waiting message."""
    await send_keyed(bench, "original", "visit", 3600)
    await send_keyed(bench, "postponed", "visit", 5400, supersede=True)
    for day in ("Monday", "Tuesday", "Monday"):
        for _ in range(2):
            await send_keyed(bench, day, "visit", supersede=True)
        await expect_run(day)
    waiting = await send_keyed(bench, "cancelled", "visit", 3600, supersede=True)
    [result] = (await bench.ask("cancel", key="visit", in_order=True))["results"]
    assert (result["uid"], result["may_have_run"]) == (waiting, True)
    assert result["outcome"] in in_time
    assert await cancel_one(bench, key="never used", in_order=True) == (None, "unknown")

    ran = await send_keyed(bench, "again", "visit")
    await expect_run("again")
    assert await cancel_one(bench, key="visit") == (ran, "finished")
    for _ in range(3):
        assert await cancel_one(bench, key="visit", in_order=True) == (ran, "finished")
    [result] = (await bench.ask("cancel", key="visit"))["results"]
    assert (result["outcome"], result["may_have_run"]) == ("unknown", True)
    await send_keyed(bench, "again", "visit")
    await expect_run("again")

    await send_keyed(bench, "outdated", "visit", 3600, supersede=True)
    too_far = await bench.ask("send", json=1, key="visit", supersede=True, not_before=time_in(45 * 86400).isoformat())
    assert failure(too_far) == (400, False)
    assert "with this key are cancelled" in too_far["error"]["message"]
    assert await cancel_one(bench, key="visit", in_order=True) == (None, "unknown")

    assert "key" in (await bench.ask("send", json=1, supersede=True))["error"]["message"]
    both = await bench.ask("send", json=1, key="k", supersede=True, replace=True)
    assert "replace" in both["error"]["message"].lower()
    assert "error" in await bench.ask("cancel", site="@shops", key="visit", in_order=True)


async def last_word_for_a_key_wins(bench):
    seen_keys = []
    await bench.round_trip()  # after which the sender knows the site's twin id

    async def has_run(key):
        outcome = await outcome_of(bench.lisbon.redis.execute_command, porto, key.encode())
        return outcome is not None and outcome.has_run

    async def expect_run(payload):
        request = await bench.request()
        assert request["json"] == payload
        assert request["key"].startswith("visit#")
        assert request["key"] not in seen_keys
        seen_keys.append(request["key"])
        await bench.respond(request)
        await wait_for_deliveries(bench)
        await until(lambda: has_run(request["key"]))

    [unused] = (await bench.ask("cancel", key="never used"))["results"]
    porto = unused["site"]  # its twin id
    await _supersede_and_cancel(bench, expect_run, IN_TIME)


async def fake_lets_the_last_word_win(bench):
    async def expect_run(*payloads):
        assert await bench.ask("due", not_before=time_in(7200).isoformat()) == {"ran": list(payloads)}

    if bench.language.name == "python":
        pytest.skip("rmb_peer.testing has its own tests")
    assert not await bench.open("fake")
    await _supersede_and_cancel(bench, expect_run, ["removed"])

    await send_keyed(bench, "first", "new", 3600, supersede=True)
    await send_keyed(bench, "second", "new", 3600, supersede=True)
    [result] = (await bench.ask("cancel", key="new", in_order=True))["results"]
    assert (result["outcome"], result["may_have_run"]) == ("removed", False)

    for supersede in (True, True, False):
        await bench.ask("send", json="fails", key="failing", supersede=supersede)
    await expect_run("fails", "fails")


async def cancellation_keeps_its_place_among_unawaited_sends(bench):
    if bench.language.name not in ("node", "python"):
        pytest.skip("a send returns only with its receipt")
    send = {"op": "send", "json": 1, "not_before": time_in(3600).isoformat()}
    cancel = {"op": "cancel", "in_order": True}
    outcome = await bench.ask("unawaited", key="unawaited", keep=7200, steps=[send, cancel, send])
    earlier, cancelled, later = outcome["outcomes"]
    [result] = cancelled["results"]
    assert result["uid"] == earlier["uid"]
    assert result["outcome"] in IN_TIME
    await wait_for_deliveries(bench)
    assert await cancel_one(bench, key="unawaited", in_order=True) == (later["uid"], "removed")


async def plain_cancellation_reaches_an_unawaited_send(bench):
    if bench.language.name not in ("node", "python"):
        pytest.skip("a send returns only with its receipt")
    steps = [{"op": "send", "json": 1, "not_before": time_in(3600).isoformat()}, {"op": "cancel"}]
    for key in ("plain-1", "plain-2", "plain-3"):
        _, cancelled = (await bench.ask("unawaited", key=key, keep=7200, steps=steps))["outcomes"]
        assert cancelled["results"][0]["outcome"] in IN_TIME
    await _expect_none_waiting(bench, "plain-")


async def plain_cancellation_reaches_a_send_that_timed_out(bench):
    """The gateway is paused, and then finds both in its lists."""
    await bench.round_trip()
    bench.lisbon.gateway.process.send_signal(signal.SIGSTOP)
    try:
        options = {"key": "timed-out", "keep": 7200, "not_before": time_in(3600).isoformat()}
        assert failure(await bench.ask("send", json=1, timeout=FACTOR, **options))[1]
        await bench.ask("cancel", key="timed-out", timeout=FACTOR)
    finally:
        bench.lisbon.gateway.process.send_signal(signal.SIGCONT)
    await _expect_none_waiting(bench, "timed-out")


async def plain_cancellation_works_on_a_full_redis(bench):
    uid = await send_keyed(bench, 1, "full", 3600)
    await wait_for_deliveries(bench)
    redis = bench.lisbon.redis
    limit = (await redis.config_get("maxmemory"))["maxmemory"]
    await redis.config_set("maxmemory", 1000)
    try:
        assert await cancel_one(bench, key="full") == (uid, "removed")
    finally:
        await redis.config_set("maxmemory", limit)
    await bench.round_trip()


async def _expect_none_waiting(bench, key):
    """A later message shows that the gateway has got that far."""
    await send_keyed(bench, 1, f"after {key}", 3600)
    await wait_for_deliveries(bench)
    await cancel_one(bench, key=f"after {key}")

    async def waiting():
        return [one for one in await bench.porto.redis.zrange(keys.LATER, 0, -1) if key.encode() in one]

    await until(waiting, equals=[])


async def rejection_by_the_gateway_is_an_error(bench):
    """The test is the gateway."""

    async def reject(text):
        request = json.loads(await until(lambda: redis.rpop(keys.LOCAL_REQUESTS)))
        await redis.lpush(request["ret"], rejection(request, text))
        return request

    async def expect_error(code, text):
        outcome = await bench.outcome()
        assert failure(outcome) == (code, False)
        assert text in outcome["error"]["message"]

    if bench.language.name == "python":
        pytest.skip("the SDK waits for a real gateway")
    async with own_redis(bench) as servers:
        redis = servers.primary.client
        assert not await bench.open(servers.url)
        bench.begin("send", json=1, key="k", supersede=True)
        assert (await reject("malformed request: a reason"))["one_way"] == {"supersede": True}
        await expect_error(400, "a reason")

        bench.begin("cancel", site="7", key="k", in_order=True)
        request = await reject("malformed request: a reason")
        await expect_error(400, "a reason")
        assert (request["dst"], request["cancel"], "cmd" in request) == ([7], "k", False)
        assert not await redis.exists(request["confirm"])

        bench.begin("cancel", key="k", in_order=True)
        await reject("malformed request: another reason")
        await expect_error(400, "another reason")
        await bench.close()


async def cancellation_in_order_stays_queued_once(bench):
    """No gateway reads the list. A second copy could cancel a later message."""
    if bench.language.name == "python":
        pytest.skip("the SDK waits for a real gateway")
    async with own_redis(bench) as servers:
        redis = servers.primary.client
        assert not await bench.open(servers.url)
        for timeout_s in (1, 8, 40):  # the next one, if the machine was too slow
            await redis.delete(keys.LOCAL_REQUESTS)
            outcome = await bench.ask("cancel", key="k", in_order=True, timeout=timeout_s)
            if "results" in outcome:
                break
        assert [one["outcome"] for one in outcome["results"]] == ["unconfirmed"]
        assert await redis.llen(keys.LOCAL_REQUESTS) == 1
        await bench.close()
