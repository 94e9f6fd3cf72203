"""Problems come and go with the faults of local programs."""

import asyncio
import socket
from dataclasses import replace

import pytest
from redis.asyncio import Redis

from rmb_peer.commands import app, cancel, dead
from rmb_peer.inspection.waiting_work import LISTED_MAX
from rmb_peer.monitoring.failure_run import REPORTED_S, SPAN_S_MIN
from rmb_peer.queues import keys
from rmb_peer.queues.leasing.worker_reports import FAILING_HTTP, LATE_HANDLERS
from rmb_peer.queues.lists.held_senders import GAP_S
from rmb_peer.registry.site_names import REJECTED_S
from rmb_peer.runtime.problem_levels import wakes
from rmb_peer.runtime.tunnel_reports import Outline
from tests.gateway.stories.steps import (
    WEEK_S,
    acknowledge,
    call,
    comes,
    healthy,
    paste,
    pop,
    reload,
    restart,
    run,
    serve,
    sites,
)
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.stepped.stories import clock, eventually, story
from tests.support.waiting import until

pytestmark = pytest.mark.slow

LEASE = "rmb:lease:worker:1:export"
OTHER_LEASE = "rmb:lease:worker:2:export"


@pytest.mark.release
@story
async def test_workers_are_absent_or_lose_a_request(network):
    [hq] = await sites(network, "hq")
    commands = [f"job{number}" for number in range(LISTED_MAX + 1)]
    for command in commands:
        await hq.send("hq", command, exp=900)
    await comes(hq, "queues_stuck")
    assert "job" in (await comes(hq, "service_stuck")).cause
    for command in commands:
        await serve(hq, command)
    await healthy(hq)

    async def impatient_caller():
        while True:
            await hq.send("hq", "audit", exp=5)
            await asyncio.sleep(5)

    calling = asyncio.create_task(impatient_caller())
    assert "audit" in (await comes(hq, "service_too_slow")).cause
    calling.cancel()
    await healthy(hq)

    await take_job(hq)
    await take_job(hq)
    await asyncio.sleep(10)
    await hq.redis.lpop(LEASE)
    problem = await comes(hq, "lease_stranded")
    await take_job(hq, OTHER_LEASE)
    await paste(hq, problem, "rmb-peer queues --requeue")
    assert await hq.redis.lpop(OTHER_LEASE)
    await serve(hq, "export")
    await healthy(hq)

    await LATE_HANDLERS.record(hq.redis.execute_command, "export")
    assert "export" in (await comes(hq, "handler_late")).cause
    await healthy(hq)


def waking(site):
    """Return the subject and code of each problem, and whether it wakes somebody."""
    return {(one.subject, one.code, wakes(one.code, one.severity)) for one in site.listed()}


@pytest.mark.release
@story
async def test_only_a_mistyped_call_wakes_nobody(network):
    hq, shop = await sites(network, "hq", "shop")
    await call(hq, "shop", shop)
    await shop.redis.sadd(keys.COMMANDS, "prices")
    for command in ("pirce", "price", "prices", "audit"):
        await hq.send("shop", command, exp=900)
    await hq.send("shop", "prize", keep=900, one_way=True)
    unknown = await comes(shop, "command_unknown")
    assert "unlike 'price'" in unknown.cause
    assert (await comes(shop, "service_stuck", "warning")).remedy == unknown.remedy
    stuck = {(command, "service_stuck", True) for command in ("price", "prices", "audit", "prize")}
    assert waking(shop) == {("pirce", "command_unknown", False), ("pirce", "service_stuck", False), *stuck}
    await hq.send("shop", "pirce", exp=900)
    await serve(shop, "pirce")
    await asyncio.sleep(60)
    assert waking(shop) == {("pirce", "service_stuck", True), *stuck}


@story
async def test_a_stopped_worker_wakes_for_its_own_command_and_is_to_be_started(network):
    hq, shop = await sites(network, "hq", "shop")
    await shop.redis.sadd(keys.COMMANDS, "export")
    await shop.redis.hset(keys.RETRIES, "export", 3)  # what a library's worker leaves behind
    await hq.send("shop", "exprot", exp=900)
    await hq.send("shop", "export", exp=900)
    await hq.send("shop", "order", keep=900, one_way=True)
    await serve(shop, "order")
    await hq.send("shop", "order", keep=900, one_way=True)
    expected = {("exprot", "command_unknown", False), ("exprot", "service_stuck", False)}
    expected |= {(command, "service_stuck", True) for command in ("export", "order")}
    await eventually(lambda: waking(shop), equals=expected)
    for problem in shop.listed():
        assert "cancel" not in problem.remedy
        assert problem.remedy.startswith("start") == (problem.subject != "exprot")


@pytest.mark.release
@story
async def test_the_calls_of_a_stopped_tunnel_entry_are_listed_and_wake_nobody_a_second_time(network):
    hq, shop = await sites(network, "hq", "shop")
    reload(shop, tables=Outline(("serve web", "serve pg")))
    await hq.send("shop", "web", exp=900)
    for life_s in range(10, 200, 10):
        await hq.send("shop", "pg", exp=life_s)
    for code in ("service_stuck", "service_too_slow"):
        assert "tunnels" in (await comes(shop, code, "warning")).remedy
    assert {code for _, code, is_waking in waking(shop) if is_waking} == {"tunnels_not_working"}


@pytest.mark.release
@story
async def test_a_proxy_to_an_unknown_site_fails_the_checks_only_while_requests_fail(network):
    (hq,) = await sites(network, "hq")
    reload(hq, tables=Outline(proxied_sites=("later",)))
    await comes(hq, "name_unknown")
    assert hq.codes() == {"name_unknown"}
    for end in (lambda: asyncio.sleep(REJECTED_S), lambda: network.site("later")):
        await hq.send("later", "web")
        assert (await pop(hq, "replies"))["err"]
        assert "later" in (await comes(hq, "tunnels_not_working")).cause
        assert "name_unknown" in hq.codes()
        await end()
        await eventually(lambda: "tunnels_not_working" in hq.codes(), equals=False, timeout_s=60)
    await healthy(hq)


@pytest.mark.release
@story
async def test_the_receiver_cancels_a_mistyped_command(network):
    hq, shop = await sites(network, "hq", "shop")
    await hq.send("shop", "prize", keep=WEEK_S, key="k", one_way=True)
    uid = (await comes(shop, "service_waiting", everywhere=False)).remedy.split()[-1]
    await hq.send("shop", "prize", json="another", ret="others", exp=900)
    await until(lambda: shop.redis.llen("msgbus.prize"), equals=2)
    await run(shop, cancel, uid)
    assert (await pop(hq))["err"]["code"] == 499
    assert await serve(shop, "prize") == "another"
    await hq.send("shop", "price", keep=WEEK_S, key="k", json="corrected")
    assert await serve(shop, "price") == "corrected"
    await healthy(shop)


@pytest.mark.release
@story
async def test_no_program_hears_that_its_durable_message_is_malformed(network):
    [hq] = await sites(network, "hq")
    without_zone = {"keep": 60, "one_way": {"not_before": "2027-01-02T06:00:00"}}
    await hq.send("hq", "heard", **without_zone)
    await hq.send("hq", "call", ret=None)
    await hq.send("hq", "unheard", ret=None, **without_zone)
    assert ": 1 (1 not run). The latest: 'unheard'" in (await comes(hq, "durable_failed")).cause
    await run(hq, dead, "acknowledge")
    await healthy(hq)


@pytest.mark.release
@story
async def test_every_call_fails(network):
    hq, shop = await sites(network, "hq", "shop")

    async def fail(command, count, **fields):
        for _ in range(count):
            await hq.send("shop", command, ret="failed", **fields)
            assert (await pop(hq, "failed"))["err"]

    await call(hq, "shop", shop)
    await fail("prize", 5, exp=60, tag="need-worker")
    await fail("price", 2, exp=20)
    await healthy(shop)
    await asyncio.sleep(SPAN_S_MIN)
    await fail("price", 1, exp=20)
    problem = await comes(shop, "calls_failing")
    assert (problem.subject, problem.cause) == (
        "price",
        "The last 3 calls of 'price' have failed. The latest: no worker took it",
    )
    await restart(shop)
    assert problem in shop.listed()
    await call(hq, "shop", shop)
    await healthy(shop)

    for _ in range(3):
        await hq.send("shop", "price", ret="failed", exp=20)
        taken = await pop(shop, "msgbus.price")
        assert b"not-found" in (await run_here(cancel.main, taken["ref"], "--redis", hq.config.redis)).out
        await pop(hq, "failed")
    await asyncio.sleep(30)
    assert shop.listed() == []

    reload(shop, allow=("hq:prices",))
    await fail("prize", 3)
    await fail("price", 3)
    await asyncio.sleep(SPAN_S_MIN)
    assert shop.listed() == []
    await fail("price", 1)
    assert "denied it to site hq" in (await comes(shop, "calls_failing")).cause
    assert [one.subject for one in shop.listed()] == ["price"]
    for command in ("price", "web"):
        await FAILING_HTTP.record(shop.redis.execute_command, command)
    await asyncio.sleep(30)
    await restart(shop)
    assert sorted(one.subject for one in shop.listed()) == ["price", "web"]
    clock().leap(REPORTED_S)
    await healthy(hq, shop)


@story
async def test_only_one_site_is_denied_its_calls(network):
    hq, shop, kiosk = await sites(network, "hq", "shop", "kiosk")
    reload(hq, allow=("shop:price", "kiosk:prices"))
    for _ in range(3):
        await call(shop, "hq", hq)
        await kiosk.send("hq", "price")
        assert (await pop(kiosk))["err"]
        await asyncio.sleep(SPAN_S_MIN)
    assert "denied it to site kiosk" in (await comes(hq, "caller_failing")).cause
    reload(hq, allow=("*:price",))
    await call(kiosk, "hq", hq)
    await healthy(hq)


@pytest.mark.release
@story
async def test_a_destination_nears_its_quota(network):
    hq, shop = await sites(network, "hq", "shop")
    await restart(hq, waiting_bytes_max=100_000)
    await restart(shop, durable_bytes_max=400_000)
    for _ in range(6):
        await shop.send("hq", "photo", keep=WEEK_S, json="x" * 30_000)
    assert "site hq" in (await comes(shop, "destination_nearly_full")).cause
    await restart(shop, durable_bytes_max=400_000)
    await comes(shop, "destination_nearly_full")
    await run(shop, cancel, "--site", "hq")
    await healthy(shop)


@pytest.mark.release
@story
async def test_a_program_misplaces_an_option(network):
    [hq] = await sites(network, "hq")
    await hq.send("hq", "remind", keep=WEEK_S, key="visit-7", not_before="2999-01-01T00:00:00Z", ret=None)
    assert "`not_before`" in (await comes(hq, "durable_failed")).cause
    assert await hq.redis.llen("msgbus.remind") == 0


@pytest.mark.release
@story
async def test_a_sender_and_a_destination_reach_their_quotas(network):
    hq, shop = await sites(network, "hq", "shop")
    await restart(hq, waiting_bytes_max=400_000)
    await restart(shop, durable_bytes_max=400_000)
    for _ in range(12):
        await shop.send("hq", "photo", keep=WEEK_S, json="x" * 30_000)
    problem = await comes(shop, "destination_held_back")
    assert "site hq" in problem.cause
    assert "site shop" in (await comes(hq, "sender_held_back")).cause
    [depot] = await sites(network, "depot")
    await depot.stop()
    await shop.send("depot", "photo", keep=WEEK_S, json="unrelated")
    await asyncio.sleep(5)
    assert problem.remedy.startswith("this ends by itself") and "cancel" not in problem.remedy
    await run(shop, cancel, "--site", "hq")
    await depot.start()
    assert await serve(depot, "photo") == "unrelated"
    await depot.stop()
    await asyncio.sleep(GAP_S)
    while await hq.redis.llen("msgbus.photo"):
        await serve(hq, "photo")
    await healthy(hq)
    await run(shop, dead, "purge", "--all")
    await healthy(shop)


async def take_job(site, lease=LEASE):
    await site.send("hq", "export", exp=900)
    await site.redis.set("rmb:alive:worker", 1, ex=900)
    await site.redis.sadd(keys.LEASES, lease)
    assert await site.redis.blmove("msgbus.export", lease, 60, "RIGHT", "LEFT")


@pytest.mark.release
@story
async def test_the_dropped_letters_of_rejected_calls_wake_nobody_and_hide_no_loss(network):
    hq, shop = await sites(network, "hq", "shop", dead_bytes=20_000)
    await hq.redis.set("msgbus.price", "no list")

    async def reject_calls():
        for _ in range(3):
            await shop.send("hq", "price", json="x" * 3000)
            assert (await pop(shop, "replies"))["err"]
        return await comes(hq, "caller_letters_dropped")

    rejected = await reject_calls()
    assert (await comes(hq, "dead_letters_dropped", "warning")).remedy == rejected.remedy
    assert not any(is_waking for _, _, is_waking in waking(hq))
    await acknowledge(hq, "caller_letters_dropped")
    await healthy(hq)
    await reject_calls()
    await hq.redis.lpush(keys.LOCAL_REQUESTS, *["x" * 3000] * 9)
    await comes(hq, "dead_letters_dropped")
    assert "caller_letters_dropped" not in hq.codes()


@story
async def test_rejected_calls_that_an_earlier_release_acknowledges_hide_no_later_loss(network):
    hq, shop = await sites(network, "hq", "shop", dead_bytes=20_000)
    await hq.redis.set("msgbus.price", "no list")

    async def acknowledge_as_0_9_0():
        count = await hq.redis.hget(keys.DEAD_TOTALS, "dropped:twin-quota")
        await hq.redis.hset(keys.DEAD_TOTALS, "acknowledged:twin-quota", count)
        await healthy(hq)
        return int(count)

    for calls in (2, 1):
        for _ in range(calls):
            await shop.send("hq", "price", json="x" * 3000)
            assert (await pop(shop, "replies"))["err"]
        await comes(hq, "caller_letters_dropped")
        count = await acknowledge_as_0_9_0()
    await hq.redis.hincrby(keys.DEAD_TOTALS, "dropped:twin-quota", count)
    await comes(hq, "dead_letters_dropped")


@pytest.mark.release
@story
async def test_dead_letters_and_unfinished_messages_fill_their_room(network):
    hq, shop = await sites(network, "hq", "shop", dead_bytes=20_000, durable_bytes_max=2**20)
    await hq.redis.lpush(keys.LOCAL_REQUESTS, *["x" * 3000] * 6)
    await comes(hq, "dead_letters_near_limit")
    await hq.redis.lpush(keys.LOCAL_REQUESTS, *["x" * 3000] * 3)
    await acknowledge(hq, "dead_letters_dropped")
    await acknowledge(hq, "dead_letters_near_limit")
    await healthy(hq)

    receivers = [("shop", shop)] * 5 + [("hq", hq)] * 4  # one alone would reach its share first
    for name, _ in receivers:
        await hq.send(name, "photo", json="x" * 100_000, keep=WEEK_S, one_way=True)
        await asyncio.sleep(1)
    await comes(hq, "copies_near_limit")
    for _, site in receivers:
        await serve(site, "photo")
    await healthy(hq, shop)


@pytest.mark.release
@story
async def test_a_site_uses_an_embedded_redis_and_leaves_it(network):
    [hq] = await sites(network, "hq")
    external, data, port = hq.config, network.folder / "data", server_port()
    await restart(hq, redis="embedded:socket", data=data)
    hq.config = replace(external, redis=hq.gateway.redis_url)
    hq.redis = await network.stack.enter_async_context(Redis.from_url(hq.config.redis))
    added = await run_here(app.main, "add", "shop", "--listen", str(port), "--data", str(data))
    assert added.code == 0
    await hq.stop()
    with socket.create_server(("127.0.0.1", port)):
        await hq.start(redis="embedded:socket", data=data)
        await comes(hq, "applications_cannot_connect")
    await healthy(hq)

    await take_job(hq)
    hq.gateway.stop()
    await comes(hq, "gateway_stopping", everywhere=False)
    await hq.redis.lpop(LEASE)

    hq.config = external
    await restart(hq, data=data)
    await comes(hq, "embedded_data_unused", "warning")
    data.rename(network.folder / "former")
    await healthy(hq)
