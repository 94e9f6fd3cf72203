"""Reports that the sender fetches, with a queue on a real Redis."""

import asyncio
import time
from functools import partial
from unittest.mock import Mock

import pytest

from rmb_peer.durable import keys, wire
from rmb_peer.durable.receiving.stuck_services import StuckServices
from rmb_peer.durable.sending.departures import Departures
from rmb_peer.durable.sending.fetching import Fetcher, waiting_reports
from rmb_peer.durable.sending.transfer import Shared
from rmb_peer.protocol.pb.durable_pb2 import Batch, Message, Position
from rmb_peer.queues.keys import OWED_PREFIX
from tests.support.durable_pair import FAST, OFFLINE, SOURCE, TWIN, durable_pair
from tests.support.durable_parts import NO, resolves


@pytest.fixture
async def pair(store_of_worker):
    async with durable_pair(store_of_worker) as made:
        made.receiver.on_fetch = partial(waiting_reports, Shared(made.queue, made, made, FAST, 1000), StuckServices(NO))
        yield made


async def fetch(pair, after=None, source=SOURCE):
    position = after and Position(series=after.series, number=after.messages[-1].number)
    request = Batch(version=wire.VERSION, fetch=True, after=position).SerializeToString()
    return wire.parse_batch(await pair.receiver.receive(source, request, True))


def uids(batch):
    return [message.uid for message in batch.messages]


async def test_a_report_waits_until_it_is_acknowledged_and_requests_are_never_fetched(pair):
    await pair.add(*range(300), to=SOURCE)
    await pair.add("small", to=SOURCE, kind=Message.FINISHED)
    await pair.add("request", to=SOURCE, payload=b"\x08" * 200)
    await pair.add("large", to=SOURCE, kind=Message.RESPONSE, payload=bytes(20_000))
    assert uids(await fetch(pair, source=7)) == []
    first = await fetch(pair)
    assert uids(first) == uids(await fetch(pair)) == ["small"]
    second = await fetch(pair, first)
    assert uids(second) == uids(await fetch(pair, first)) == ["large"]
    assert uids(await fetch(pair, second)) == []
    assert await pair.outcomes() == [("small", "delivered"), ("large", "delivered")]
    assert await pair.queue.length(str(SOURCE)) == 301


async def test_a_fetched_request_is_not_delivered(pair):
    passed = []

    async def pushes(source, messages, sealed):
        passed.extend(message.uid for message in messages)

    pair.pushes = pushes
    await pair.receiver.take_reports(TWIN, [Message(uid="request"), Message(uid="report", kind=Message.RESPONSE)])
    assert (passed, pair.counts["durable rejected"]) == (["report"], 1)


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["heard", "invalid response", "nothing awaited"])
async def test_fetches_continue_after_a_loss_and_stop_when_they_are_useless(pair, reason):
    async def route(command, payload):
        return None if fetched.count(TWIN) == 1 else await pair.deliver(command, payload)

    pair.route, timing = route, FAST._replace(timeout_s=0.05, retry_max_s=3600)
    await pair.redis.zadd(keys.AWAITED_DEADLINES, {f"{TWIN} u": time.time() + 60, "3 u": time.time() + 60})
    fetched, request = [], pair.request
    pair.request = lambda twin, *rest: fetched.append(twin) or request(twin, *rest)
    fetcher = Fetcher(
        Shared(pair.queue, pair, pair, timing),
        Mock(),
        partial(asyncio.sleep, 0),
        pair.receiver.take_reports,
        give_up=None,
        bytes_max=0,
        departures=Departures(lambda twin: False, None),
        abandon=None,
    )
    running = asyncio.create_task(fetcher.run())
    try:
        await pair.until(lambda: fetched.count(TWIN) == 2)
        if reason == "heard":
            fetcher.heard_from(TWIN)
        elif reason == "invalid response":
            pair.receiver.on_fetch = resolves(b"")
        else:
            await pair.redis.zrem(keys.AWAITED_DEADLINES, f"{TWIN} u")
        before, clock = fetched.count(TWIN), fetched.count(3)
        await pair.until(lambda: fetched.count(3) >= clock + 4)  # the twin that is offline is still asked
        assert fetched.count(TWIN) <= before + 1
    finally:
        running.cancel()
        await asyncio.wait([running])


async def test_an_audit_names_only_requests_that_are_neither_owed_nor_reported_to_that_twin(pair):
    await pair.redis.hset(f"{OWED_PREFIX}{SOURCE} owed", "request", "")
    await pair.add("reported", to=f"{SOURCE}/reports", kind=Message.FINISHED)
    await pair.add("in format 1", to=SOURCE, kind=Message.FINISHED)
    await pair.add("to another", to=f"{SOURCE}0/reports", kind=Message.FINISHED)
    asked = ["owed", "reported", "in format 1", "to another", "lost"]
    request = Batch(version=wire.VERSION, fetch=True, check=asked).SerializeToString()
    assert wire.parse_batch(await pair.receiver.receive(SOURCE, request, True)).unknown == ["to another", "lost"]


@pytest.mark.parametrize("fields", [{"payload": bytes(5000)}, {"error_text": "x" * 5000}], ids=["payload", "error"])
async def test_a_response_that_is_too_large_for_a_fetch_does_not_hold_up_later_ones(pair, fields):
    await pair.add("large", to=f"{SOURCE}/reports", kind=Message.RESPONSE, **fields)
    await pair.add("small", to=f"{SOURCE}/reports", kind=Message.FINISHED)
    request = Batch(version=wire.VERSION, fetch=True, bytes_max=4000).SerializeToString()
    assert uids(wire.parse_batch(await pair.receiver.receive(SOURCE, request, True))) == ["small"]
    assert await pair.outcomes() == [("large", "413")]


@pytest.mark.parametrize("loses_question", [False, True])
async def test_a_request_that_is_acknowledged_after_an_audit_is_audited_too(pair, loses_question):
    """Its first acknowledgement was lost, and the receiver has given up its report since."""
    given_up, asked = [], []

    async def route(command, payload):
        response = await pair.deliver(command, payload)
        batch = wire.parse_batch(payload) if command == wire.COMMAND else Batch()
        asked.extend(batch.check)
        if batch.messages and "earlier" not in given_up:
            return OFFLINE
        return OFFLINE if loses_question and asked[-1:] == ["late"] and asked.count("late") == 1 else response

    async def conclude(outcomes, remove=pair.conclude):
        await remove(outcomes)
        await pair.redis.zadd(keys.AWAITED_DEADLINES, {f"{TWIN} {one.id.uid}": time.time() + 60 for one in outcomes})

    async def give_up(twin, lost):
        given_up.extend(lost)
        return 0

    pair.route, pair.conclude = route, conclude
    await pair.add("late")
    await pair.start_sender()
    await pair.until(pair.delivered)
    await pair.redis.zadd(keys.AWAITED_DEADLINES, {f"{TWIN} earlier": time.time() + 60})
    fetcher = Fetcher(
        pair.shared,
        Mock(),
        partial(asyncio.sleep, 0),
        pair.receiver.take_reports,
        give_up=give_up,
        bytes_max=0,
        departures=Departures(lambda twin: False, None),
        abandon=None,
    )
    running = asyncio.create_task(fetcher.run())
    try:
        await pair.until(lambda: "late" in given_up)
    finally:
        running.cancel()
        await asyncio.wait([running])
    assert await pair.delivered() == ["late"]
