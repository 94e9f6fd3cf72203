"""Expired requests, missing workers and unread responses, on a real Redis and with a clock that the test sets."""

import asyncio
import hashlib
import time
from types import SimpleNamespace

import pytest

from rmb_peer.apps.rights import acl_rules
from rmb_peer.gateway import site_store
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.receiving.waiting_requests import OVERRUN_S, WaitingRequests
from rmb_peer.protocol.address import Address
from rmb_peer.queues import keys
from rmb_peer.queues.base import Delivery
from rmb_peer.queues.codec.messages import OutgoingResponse, incoming_request, incoming_response, parse_response
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import OWED_PREFIX
from rmb_peer.queues.leasing.lease_upkeep import publish_script
from rmb_peer.queues.lists.quotas import WaitingLimits
from rmb_peer.queues.lists.service_lists import ServiceLists
from rmb_peer.queues.lists.unread import UnreadResponses
from rmb_peer.queues.received.search import STEP_ENTRIES
from rmb_peer.queues.records.journal import Journal
from rmb_peer.runtime.configuration.reloads import Reloads
from rmb_peer.runtime.tunnel_reports import Outline, Report
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis
from tests.support.durable_parts import NO
from tests.support.gateway_parts import new_rules
from tests.support.waiting import until

LIST, LEASE = "msgbus.work", keys.lease_list("w", "1", "work")


@pytest.fixture
async def site(store_of_worker):
    site = SimpleNamespace(redis=open_redis(store_of_worker), refunds=[], journal=Journal(), now_s=1000)
    await site.redis.flushall()
    client = StoreClient(StoreAddress.of(site.redis))
    site.store = RetryingStore(client)
    site.lists = ServiceLists(client, WaitingLimits())
    site.lists.removed = lambda *one: site.refunds.append(one)
    await restart(site)
    yield site
    await client.close()
    await site.redis.aclose()


async def restart(site, keep_overdue=False):
    site.waiting = WaitingRequests(
        site.store,
        site.lists,
        site.journal,
        stuck_age_s=0,
        has_stopped=NO,
        is_entry_down=NO,
        wall_clock=lambda: site.now_s,
        keep_overdue=keep_overdue,
    )
    site.search = site.waiting.search
    await site.waiting.load()


def entry(uid, life_s, **fields):
    usual = {"command": "work", "payload": b'{"a":1,"now":1}', "tags": ',"now":1', "schema": None, "timestamp_s": 1000}
    return incoming_request(uid=uid, source=Address(7), expiration_s=life_s, **usual | fields)


async def left_at(site, now_s):
    site.now_s = now_s
    await site.search.sweep()
    return (await site.redis.lrange(LIST, 0, -1))[::-1]


async def test_each_request_of_an_earlier_run_is_removed_at_its_time_and_counted(site):
    entries = [entry(f"{n:03}", (60, 5, 30)[n % 3]) for n in range(300)]
    await site.redis.lpush(LIST, *entries)
    await site.search.remove_everywhere(b"")
    assert await left_at(site, 1004) == entries
    assert await left_at(site, 1005) == [one for n, one in enumerate(entries) if n % 3 != 1]
    assert site.refunds == [(LIST, 7, len(entries[1]))] * 100
    assert await left_at(site, 1030) == entries[::3]
    assert site.journal.counts == {"overdue": 200}


async def test_each_step_begins_at_the_workers_end_of_a_backlog(site):
    entries = [entry(str(n), 5 if n < STEP_ENTRIES + 10 else 60) for n in range(5 * STEP_ENTRIES)]
    await site.redis.lpush(LIST, *entries)
    site.now_s, at = 1005, 0
    for removed in (STEP_ENTRIES, STEP_ENTRIES + 10):
        at = await site.search._step(at, ("list", LIST), b"")
        assert await site.redis.lindex(LIST, -1) == entries[removed]
        assert site.journal.counts == {"overdue": removed}


@pytest.mark.ci_rows("True-60-0")
@pytest.mark.slow
@pytest.mark.parametrize(("keep_overdue", "search_s", "removed"), [(False, 60, 1), (True, 60, 0), (False, 0, 0)])
async def test_a_search_precedes_the_applications(tmp_path, monkeypatch, keep_overdue, search_s, removed):
    config, journal, counts = GatewayConfig(redis="embedded:0", data=tmp_path, keep_overdue=keep_overdue), Journal(), []
    async with site_store.open_store(config, asyncio.Event(), None) as store:
        await store.queues.call("LPUSH", LIST, entry("old", 5), entry("new", 600, timestamp_s=int(time.time())))
        await store.queues.call("EXPIRE", LIST, 600)

    class Entrance(site_store.Entrance):
        def opened(self):
            counts.append(journal.counts.get("overdue", 0))
            return super().opened()

    monkeypatch.setattr(site_store, "Entrance", Entrance)
    monkeypatch.setattr(site_store, "FIRST_SEARCH_S_MAX", search_s)
    async with site_store.open_store(config, asyncio.Event(), None, journal=journal) as store:
        assert (counts, await store.queues.call("LLEN", LIST)) == ([removed], 2 - removed)


async def test_a_sender_whose_clock_is_ahead_gets_no_more_time(site):
    await site.redis.lpush(LIST, entry("a", 5, timestamp_s=1500, received_s=1000))
    await site.search.remove_everywhere(b"")
    assert await left_at(site, 1004)
    assert not await left_at(site, 1005)


async def test_a_leased_request_is_removed_only_if_it_has_returned(site):
    await site.redis.sadd(keys.LEASES, LEASE)
    await site.redis.lpush(LEASE, running := entry("running", 1), entry("returns", 5))
    await site.search.remove_everywhere(b"")
    await site.redis.lmove(LEASE, LIST)
    assert not await left_at(site, 1005)
    assert await site.redis.lrange(LEASE, 0, -1) == [running]


async def test_other_entries_stay(site):
    await site.redis.hset(OWED_PREFIX + "7 durable", "request", "")
    await site.redis.hset(keys.EARLIER, "until_ms", 900_000)
    kept = [
        b"not JSON",
        entry("durable", 5000),
        entry("retried-dead-letter", 5, one_way=True, source_name="shop"),
        entry("moved-by-a-program", 5, command="other"),
        entry("of-0.1.0", 5, timestamp_s=800),
    ]
    await site.redis.lpush(LIST, entry("plain", 5), *kept)
    site.search.expect("work", 1005)
    assert await left_at(site, 2000) == kept


@pytest.fixture
async def step(site, store_of_worker):
    """Run the workers' script with an application's rights. Redis's clock is decades ahead of the gateway's."""
    await publish_script(site.redis)
    await site.redis.execute_command("ACL", "SETUSER", "app", *acl_rules(hashlib.sha256(b"secret").hexdigest()))
    script, site.now_s = await site.redis.get(keys.WORKER_SCRIPT), 1010
    await site.search.settle()
    async with open_redis(store_of_worker) as client:
        await client.auth("secret", "app")
        yield lambda *arguments: client.eval(script, 1, LEASE, *arguments)
    await site.redis.acl_deluser("app")


async def test_take_skips_expired_requests_and_each_is_counted_once(site, step):
    fresh = entry("fresh", 900, payload=b'{"a":1,"exp":1,"now":1}')
    large = entry("large", 5, payload=bytes(8 << 20))
    await site.redis.lpush(LIST, large, entry("a", 5), entry("ahead", 5, timestamp_s=5000, received_s=1000), fresh)
    await site.redis.brpoplpush(LIST, LEASE)
    assert [await step("take", 30) for _ in range(3)] == [b"", fresh, fresh]
    for _ in range(2):
        await site.search.settle()
        assert site.journal.counts == {"overdue": 3}
    assert not await site.redis.exists(keys.OVERDUE, keys.LOCAL_REPLIES)


@pytest.mark.parametrize(("keep_overdue", "now_s"), [(True, 2000), (False, 1000)])
async def test_requests_return_in_order_if_the_gateway_disagrees_with_take(site, step, keep_overdue, now_s):
    await site.redis.set(keys.EXPIRY_CLOCK, 0)
    await site.redis.lpush(LIST, first := entry("a", 900), second := entry("b", 900))
    assert await step("take", 30) == b""
    site.now_s = now_s
    await restart(site, keep_overdue=keep_overdue)
    await site.search.settle()
    assert (await step("take", 30), await left_at(site, now_s), site.journal.counts) == (first, [second], {})


@pytest.mark.parametrize(("now_s", "place"), [(1004, LIST), (1005, keys.OVERDUE)])
async def test_keep_overdue_returns_a_durable_message_only_before_its_expiry(site, now_s, place):
    """Its report looks in the service's list first, and would miss a message that moves back there."""
    await site.redis.hset(OWED_PREFIX + "7 a", "request", "")
    await site.redis.lpush(keys.OVERDUE, message := entry("a", 5, one_way=True))
    site.now_s = now_s
    await restart(site, keep_overdue=True)
    await site.search.settle()
    assert await site.redis.lrange(place, 0, -1) == [message]


@pytest.mark.parametrize("is_swept", [False, True])
async def test_an_expired_durable_message_is_kept_for_its_report_or_else_delivered(site, step, is_swept):
    await site.redis.hset(OWED_PREFIX + "7 a", "request", "")
    await site.redis.lpush(LIST, message := entry("a", 5, one_way=True))
    assert not await (site.search.remove_everywhere(b"") if is_swept else step("take", 30))
    await site.search.settle()
    assert await site.redis.lrange(keys.OVERDUE, 0, -1) == [message]
    await site.redis.delete(OWED_PREFIX + "7 a")
    await site.search.settle()
    assert (await step("take", 30), site.journal.counts) == (message, {})


async def may_have_run(site, request):
    return bool(await site.redis.exists(keys.TRIES_PREFIX + hashlib.sha1(request).hexdigest()))


@pytest.mark.parametrize(("count", "size"), [(600, 1), (5, 1 << 20)], ids=["many", "large"])
async def test_no_message_of_an_expired_backlog_counts_as_started(site, step, count, size):
    """`take` skips only a part of it at once. The worker's wait then moves an expired message into the lease."""
    messages = [entry(f"m{number}", 5, payload=bytes(size), one_way=True) for number in range(count)]
    for number in range(count):
        await site.redis.hset(f"{OWED_PREFIX}7 m{number}", "request", "")
    await site.redis.lpush(LIST, *messages)
    assert await step("take", 30) == b""
    assert await site.redis.exists(LIST)
    while await site.redis.rpoplpush(LIST, LEASE):
        assert await step("take", 30) == b""
    assert await site.redis.llen(keys.OVERDUE) == count
    assert [number for number, one in enumerate(messages) if await may_have_run(site, one)] == []


@pytest.mark.parametrize(("take", "earlier_runs", "expected"), [(1, 0, True), (2, 0, False), (2, 1, True)])
async def test_a_worker_can_say_that_it_has_not_started_what_its_lease_holds(site, step, take, earlier_runs, expected):
    await site.redis.hset(OWED_PREFIX + "7 a", "request", "")
    await site.redis.lpush(LIST, message := entry("a", 900, one_way=True))
    if earlier_runs:
        await site.redis.set(keys.TRIES_PREFIX + hashlib.sha1(message).hexdigest(), earlier_runs)
    assert await step("work", 30, take) == [message]
    await site.redis.incrbyfloat(keys.EXPIRY_CLOCK, 900)
    assert await step("work", 30, take) == [b""]
    assert await may_have_run(site, message) == expected


async def test_a_message_that_expires_in_the_lease_after_such_a_backlog_may_have_run(site, step):
    await site.redis.hset(OWED_PREFIX + "7 a", "request", "")
    await site.redis.lpush(LIST, entry("large", 5, payload=bytes(1 << 20)), fresh := entry("a", 900, one_way=True))
    assert [await step("take", 30) for _ in range(2)] == [b"", fresh]
    await site.redis.incrbyfloat(keys.EXPIRY_CLOCK, 900)
    assert await step("take", 30) == b""
    assert await may_have_run(site, fresh)


async def test_the_search_runs_while_a_stop_waits_for_workers(tmp_path, monkeypatch):
    journal = Journal()
    monkeypatch.setattr(site_store, "let_workers_finish", lambda _: until(lambda: journal.counts.get("overdue")))
    config = GatewayConfig(redis="embedded:0", data=tmp_path)
    async with site_store.open_store(config, asyncio.Event(), None, journal=journal) as store:
        store.searching[0].cancel()
        await store.queues.call("LPUSH", LIST, entry("a", 5))
        await store.queues.call("EXPIRE", LIST, 600)


async def arrive(site, uid, life_s=9000, command="work", tags="a,need-worker"):
    value = entry(uid, life_s, command=command, tags=tags)
    length = await site.redis.lpush(name := keys.command_list(command), value)
    site.lists.pushed(Delivery(name, value, (), life_s, sender=7), length)
    await site.search.remove_everywhere(b"")
    await site.waiting.check()
    return value


async def failed_after(site, seconds):
    site.now_s += seconds
    await site.waiting.tidy()
    await site.waiting.check()
    return [parse_response(raw).uid for raw in await site.redis.lrange(keys.LOCAL_REPLIES, 0, -1)]


def respond(site, uid, **fields):
    site.waiting.responded(OutgoingResponse(uid, b"", Address(7), None, 0, None, **fields))


@pytest.mark.parametrize("keep_overdue", [False, True])
async def test_only_a_request_that_asks_for_it_and_never_ran_fails_without_a_worker(site, keep_overdue):
    await restart(site, keep_overdue=keep_overdue)
    kept = [await arrive(site, "patient", tags="need-workers"), await arrive(site, "retried")]
    await site.redis.set(keys.TRIES_PREFIX + hashlib.sha1(kept[1]).hexdigest(), 1)
    await arrive(site, "a")
    assert await failed_after(site, 0.5) == []
    assert await failed_after(site, 0.5) == ["a"]
    assert await left_at(site, 1001) == kept
    await site.search.remove_everywhere(b"")
    assert await left_at(site, 10_000) == kept * keep_overdue


@pytest.mark.parametrize("command", ["work", "its-other-command"])
async def test_a_plain_worker_is_present_until_it_has_responded(site, command):
    await site.redis.sadd(keys.COMMANDS, "work")
    await arrive(site, "long", 5, command)
    await site.redis.rpop(keys.command_list(command))
    await arrive(site, "a")
    await arrive(site, "typo", command="wrok")
    respond(site, "long", more=True)
    assert await failed_after(site, 100) == ["typo"]
    site.now_s += 1
    respond(site, "long")
    assert await failed_after(site, 0.5) == ["typo"]
    assert await failed_after(site, 1) == ["a", "typo"]
    await site.waiting.tidy()
    assert not await site.redis.exists(keys.BUSY)


async def test_a_busy_worker_is_remembered_after_a_restart_but_not_for_ever(site):
    await arrive(site, "long", 5)
    await site.redis.rpop(LIST)
    await restart(site)
    await arrive(site, "a")
    assert await failed_after(site, 100) == []
    assert await failed_after(site, OVERRUN_S) == ["a"]


async def test_a_worker_with_a_lease_is_present_while_it_has_a_heartbeat(site):
    await site.redis.sadd(keys.LEASES, LEASE)
    await site.redis.set(keys.ALIVE_PREFIX + "w", 1)
    await arrive(site, "a")
    assert await failed_after(site, 1) == []
    await site.redis.delete(keys.ALIVE_PREFIX + "w")
    assert await failed_after(site, 1) == ["a"]


async def test_a_command_is_reported_while_its_requests_keep_expiring(site):
    for life_s in (5, 20, 35):
        assert not list(site.waiting.unserved())
        await arrive(site, "a", life_s, tags=None)
        await left_at(site, 1000 + life_s)
    assert list(site.waiting.unserved()) == ["work"]
    site.now_s += 30
    assert not list(site.waiting.unserved())


@pytest.mark.parametrize("state", [None, "", "its port is in use"])
async def test_a_stopped_tunnel_entry_explains_the_problems_of_its_command(site, state):
    tunnels = new_rules(Reloads(GatewayConfig(tables=Outline(("serve work",)))), lambda: None).tunnels
    if state is not None:
        tunnels.on_report("program", Report("load", "", "", {"serve work": state}).encode())
    calls = site.waiting.calls
    calls.is_entry_down = tunnels.is_down
    calls.serves("work")
    for life_s in range(5, 90, 20):
        await arrive(site, f"{life_s}", life_s, tags=None)
        await left_at(site, 1000 + life_s)
    status = site.waiting.status()
    reported = [tunnels.status()["problems"], list(calls.problems()), status["entries_down"]]
    assert [*map(bool, reported)] == [state != "", state == "", state != ""]
    assert status["unserved"] == ["work"]
    assert not tunnels.is_down("other")


@pytest.mark.parametrize("age_s", [0, 60])
async def test_unread_responses_are_reported_and_deleted_only_on_request(site, age_s):
    def response(reference):
        return incoming_response(reference=reference, payload=b"x", source="7", schema=None, timestamp_s=1, error=None)

    unread = UnreadResponses(site.store, age_s, lambda: site.now_s)
    await site.redis.lpush("abandoned", response(None), response("a"))
    await site.redis.lpush("of-a-program", "x")
    await site.redis.lpush(LIST, entry("a", 5))
    for site.now_s, lists in ((1000, 0), (1030, 2), (1060, 1 if age_s else 2)):
        await site.redis.lpush("growing", response(str(site.now_s)))
        await unread.scan()
        assert unread.status()["lists"] == lists
    assert (unread.status()["deleted"], await site.redis.llen("abandoned")) == ((2, 0) if age_s else (0, 2))
    assert await site.redis.exists("growing", "of-a-program", LIST) == 3


@pytest.mark.parametrize("is_swept", [False, True])
async def test_a_key_of_another_type_does_not_block_the_requests_behind_an_expired_one(site, step, is_swept):
    await site.redis.set(keys.OVERDUE, "junk")
    await site.redis.hset(OWED_PREFIX + "7 a", "request", "")
    await site.redis.lpush(LIST, expired := entry("a", 5), fresh := entry("b", 900))
    if is_swept:
        await site.search.remove_everywhere(b"")
    assert (await site.redis.rpop(LIST) if is_swept else await step("take", 30)) == fresh
    assert await site.redis.lrange(keys.OVERDUE, 0, -1) == [expired]


async def test_an_absurd_lifetime_does_not_make_every_sweep_search(site):
    await site.redis.lpush(keys.OVERDUE, endless := entry("a", 2**64 - 1))
    await site.search.settle()
    await site.redis.lpush(LIST, unannounced := entry("b", 5))
    assert await left_at(site, 1010) == [endless, unannounced]
