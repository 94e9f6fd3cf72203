"""The search for cancelled requests in a real Redis, and the limits on cancellations."""

import asyncio
import json
import random
import time
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.gateway.cancellation import cancel_command, cancel_marks
from rmb_peer.gateway.cancellation.cancel_command import CancelCommand
from rmb_peer.gateway.cancellation.cancel_marks import CancelMarks
from rmb_peer.gateway.cancellation.cancelled import Cancelled
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.cancellation import CancelRequest
from rmb_peer.protocol.errors import NoRoom
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import incoming_request
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.queues.lists import cancel_input
from rmb_peer.queues.lists.cancel_search import CancelSearch
from rmb_peer.queues.lists.quotas import ENTRY_BYTES, WaitingLimits
from rmb_peer.queues.received import search as received_search
from rmb_peer.queues.records.journal import Journal
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis
from tests.support.durable_parts import new_cancel_command
from tests.support.queue_parts import new_quotas

LIST = "msgbus.work"


@pytest.fixture
async def site(store_of_worker: str) -> AsyncIterator[Any]:
    redis, refunds = open_redis(store_of_worker), []
    await redis.flushall()
    client = StoreClient(StoreAddress.of(redis))
    search = CancelSearch(RetryingStore(client), lambda *refund: refunds.append(refund))
    yield SimpleNamespace(redis=redis, search=search, refunds=refunds, store=RetryingStore(client))
    await client.close()
    await redis.aclose()


def entry(uid: str, source: str = "7", payload: bytes = b"") -> bytes:
    return incoming_request(
        uid=uid, source=Address.parse(source), command="work", expiration_s=600, payload=payload, tags=None,
        schema="text/plain", timestamp_s=int(time.time()),
    )  # fmt: skip


def arrival(twin: int, command: str, uid: str, payload: bytes = b"") -> Arrival:
    envelope = Envelope(uid=uid)
    envelope.request.command = command
    return Arrival(envelope, Address(twin, None), "request", 600, (f"mark-{uid}",), 0, payload)


def cancellation(twin: int, uid: str, command: str = "work") -> Arrival:
    return arrival(twin, "rmb.cancel", "c", CancelRequest(uid, command).encode())


def handler(site: Any, tasks: asyncio.TaskGroup) -> CancelCommand:
    return new_cancel_command(site.search, tasks)


async def outcomes(site: Any, *cancellations: Arrival) -> list[str]:
    async with asyncio.TaskGroup() as tasks:
        responses = await asyncio.gather(*map(handler(site, tasks).answer, cancellations))
    return [json.loads(response.payload)["outcome"] for response in responses]


async def test_requests_are_found_wherever_they_are_and_are_not_retried(site: Any) -> None:
    lease = keys.lease_list("dead", "0", "work")
    others = [entry("waits", "8"), entry("waits", "7:session"), entry('waits","src":"7', "9"), b"junk"]
    await site.redis.lpush(LIST, *others[:2], entry("waits"), *others[2:])
    await site.redis.expire(LIST, 600)
    await site.redis.lpush(lease, entry("runs"))
    await site.redis.sadd(keys.LEASES, lease, "junk")
    await site.redis.zadd(keys.LATER, {b"1:4:work" + entry("pauses"): 1, b"junk": 2})
    uids = ("waits", "runs", "pauses", "gone")
    assert await outcomes(site, *(cancellation(7, uid) for uid in uids)) == [
        "removed",
        "stopped",
        "removed",
        "not-found",
    ]
    await Janitor(site.redis).sweep()
    assert await site.redis.lrange(LIST, 0, -1) == others[::-1]
    assert await site.redis.ttl(LIST) > 0
    assert site.refunds == [(LIST, 7, len(entry("waits")))]


async def test_the_next_start_completes_an_interrupted_search(site: Any) -> None:
    """A slow search is acknowledged to the relay before it ends, so its `rmb.cancel` does not come again."""
    kept = entry("kept")
    await site.redis.lpush(LIST, entry("cancelled"), kept)
    await site.search.mark("7 cancelled", time.time() + 600, (), 600)
    async with asyncio.TaskGroup() as tasks:
        await handler(site, tasks).load()
    assert await site.redis.lrange(LIST, 0, -1) == [kept]


async def test_a_key_that_is_not_a_list_holds_nothing(site: Any) -> None:
    await site.redis.set(LIST, "text")
    assert await outcomes(site, cancellation(7, "one")) == ["not-found"]


@pytest.mark.parametrize("seed", range(3))
async def test_pushes_and_pops_between_the_steps_hide_no_request(
    site: Any, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance, popped = random.Random(seed), list[bytes]()
    entries = [entry(str(number)) for number in range(1000)]
    cancelled = set(chance.sample(range(1000), 200))

    async def move(_: float) -> None:
        await site.redis.lpush(LIST, *[b"new"] * chance.randint(1, 20))
        popped.extend(await site.redis.rpop(LIST, chance.randint(1, 10)))

    monkeypatch.setattr(received_search, "pause_after", move)
    await site.redis.lpush(LIST, *entries)
    results = await outcomes(site, *(cancellation(7, str(number)) for number in cancelled))
    left = [one for one in reversed(await site.redis.lrange(LIST, 0, -1)) if one != b"new"]
    assert left == [one for number, one in enumerate(entries) if number not in cancelled and one not in popped]
    assert results == ["not-found" if entries[number] in popped else "removed" for number in cancelled]


@pytest.mark.parametrize("oldest_bytes", [1, received_search.STEP_BYTES])
async def test_the_search_of_the_input_list_ends_although_programs_keep_pushing(
    site: Any, oldest_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A gateway that starts sends nothing until this search has ended."""
    pauses = []

    async def push(began_s: float) -> None:
        pauses.append(began_s)
        await site.redis.lpush(keys.LOCAL_REQUESTS, b"new")

    monkeypatch.setattr(cancel_input, "pause_after", push)
    count = received_search.STEP_ENTRIES + 10
    await site.redis.lpush(keys.LOCAL_REQUESTS, b"x" * oldest_bytes, *unsent(count))
    waiting = {("ret", str(at)) for at in (0, 9, 10, count - 1)}
    assert set(await cancel_input.remove_unsent(site.store, {*waiting, ("ret", "already sent")})) == waiting
    assert len(pauses) == 1


def unsent(count: int) -> list[str]:
    return [json.dumps({"cmd": "work", "dst": 7, "ret": "ret", "ref": str(at), "json": 1}) for at in range(count)]


@pytest.mark.parametrize(("pushed", "popped"), [(1, 0), (1, 100), (0, 300)])
async def test_large_pushes_and_dequeuing_neither_prolong_the_search_nor_hide_a_request(
    site: Any, pushed: int, popped: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = []

    async def move(began_s: float) -> None:
        pauses.append(began_s)
        assert len(pauses) <= 2
        if pushed:
            await site.redis.lpush(keys.LOCAL_REQUESTS, *[b"x" * 4000] * received_search.STEP_ENTRIES)
        if len(pauses) == 1:
            await site.redis.ltrim(keys.LOCAL_REQUESTS, 0, -1 - popped)

    monkeypatch.setattr(cancel_input, "pause_after", move)
    count = 3 * received_search.STEP_ENTRIES
    await site.redis.lpush(keys.LOCAL_REQUESTS, *unsent(count))
    waiting = {("ret", str(at)) for at in range(popped, count)}
    assert set(await cancel_input.remove_unsent(site.store, {*waiting, ("ret", "already sent")})) == waiting
    assert await site.redis.llen("ret") == len(waiting)


async def test_the_search_passes_an_entry_that_fills_a_step(site: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    pauses = []

    async def push(began_s: float) -> None:
        pauses.append(began_s)
        await site.redis.lpush(keys.LOCAL_REQUESTS, b"new")

    monkeypatch.setattr(cancel_input, "pause_after", push)
    await site.redis.lpush(keys.LOCAL_REQUESTS, *unsent(1), b"x" * received_search.STEP_BYTES)
    removed = await cancel_input.remove_unsent(site.store, {("ret", "0")})
    assert (len(pauses), len(removed)) == (1, 1)


async def test_the_removals_of_a_step_do_not_wait_for_each_other(site: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """With replicas, each round trip includes a WAIT."""
    run, events = site.store.run, []

    async def record(script: Any, arguments: Any, large: bool = False) -> Any:
        events.append(arguments[1])
        reply = await run(script, arguments, large)
        events.append("reply")
        return reply

    monkeypatch.setattr(site.store, "run", record)
    await site.redis.lpush(keys.LOCAL_REQUESTS, *unsent(5))
    assert len(await cancel_input.remove_unsent(site.store, {("ret", str(at)) for at in range(5)})) == 5
    assert events == ["read", "reply", *["remove"] * 5, *["reply"] * 5]


async def test_one_pass_in_small_steps_serves_many_cancellations(site: Any) -> None:
    await site.redis.lpush(LIST, *[entry("large", payload=bytes(400_000))] * 20)
    await outcomes(site, cancellation(7, "loads-the-script"))
    await site.redis.config_resetstat()
    assert set(await outcomes(site, *(cancellation(7, str(number)) for number in range(300)))) == {"not-found"}
    calls = cast(dict[str, Any], await site.redis.info("commandstats"))
    passes, rest = divmod(calls["cmdstat_lindex"]["calls"], 21)
    assert (passes <= 5, rest) == (True, 0)
    assert calls["cmdstat_evalsha"]["calls"] >= 10 * passes


@pytest.mark.parametrize(("was_delivered", "outcome"), [(False, "removed"), (True, "not-found")])
async def test_a_request_in_the_same_batch_is_dropped(site: Any, was_delivered: bool, outcome: str) -> None:
    if was_delivered:
        await site.redis.set(keys.SEEN_PREFIX + "mark-one", "")
    async with asyncio.TaskGroup() as tasks:
        cancelled = Cancelled(CancelMarks(), Journal())
        command = new_cancel_command(site.search, tasks, cancelled=cancelled)
        responding = command.answer(cancellation(7, "one"))
        assert [cancelled.drops(arrival(twin, "work", uid)) for twin, uid in ((7, "one"), (8, "one"), (7, "two"))] == [
            True,
            False,
            False,
        ]
        assert json.loads((await responding).payload)["outcome"] == outcome


@pytest.mark.parametrize("limit", ["WAITING_PER_TWIN_MAX", "COMMANDS_PER_TWIN_MAX"])
async def test_one_twin_cannot_use_all_searches(site: Any, limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cancel_command, limit, 2)
    async with asyncio.TaskGroup() as tasks:
        command = handler(site, tasks)
        accepted = [command.answer(cancellation(7, name, name)) for name in "ab"]
        with pytest.raises(ErrorAnswer, match="too many cancellations"):
            await command.answer(cancellation(7, "c", "c"))
        await asyncio.gather(*accepted, command.answer(cancellation(8, "c", "c")))
        await command.answer(cancellation(7, "c", "c"))


def test_a_twin_displaces_only_its_own_marks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cancel_marks, "MARKS_PER_TWIN_MAX", 2)
    monkeypatch.setattr(cancel_marks, "MARKS_MAX", 3)
    marks = CancelMarks()
    assert [marks.add(mark, 200, 100) for mark in ("8 a", "7 a", "7:s b", "7 c", "7 c")] == [[], [], [], ["7 a"], []]
    with pytest.raises(NoRoom):
        marks.add("9 a", 200, 100)
    assert (marks.has("8 a", 199), marks.has("8 a", 200)) == (True, False)
    assert sorted(marks.add("9 a", 300, 200)) == ["7 c", "7:s b", "8 a"]


def test_cancelling_a_small_request_does_not_refund_a_large_one() -> None:
    quotas = new_quotas(WaitingLimits())
    for length, size_bytes in enumerate((1_000_000, 10), 1):
        quotas.add(LIST, 7, size_bytes, 60, 0)
        quotas.pushed(LIST, length)
    quotas.removed(LIST, 7, 10)
    quotas.measured(LIST, 1)
    assert quotas.bytes == 1_000_000 + ENTRY_BYTES
