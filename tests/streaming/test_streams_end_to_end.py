"""Streams through real gateways and a real relay. Service and caller use plain Redis commands."""

import asyncio
import json
import os
import time
from itertools import count

import pytest

from rmb_peer.protocol.credit import FIRST_CREDIT, PART_BYTES_MAX
from rmb_peer.queues import keys
from rmb_peer.queues.codec.stream_credit import credit_of, read_credit
from rmb_peer.streaming.core.limits import TWIN_STREAMS_MAX, WINDOW_BYTES
from tests.support.programs import payload
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]
shared = shared_network((), (), protocols=("rmb.2", "rmb.1"))
net = tidy_network()


async def opened(net, **fields):
    """Send a request for a stream, and return it as the service pops it."""
    caller, service = net.sites
    await caller.push(service.twin, **{"stream": True} | fields)
    return await service.pop("msgbus.test.echo")


async def produce(service, request, parts, *, numbered=True):
    """Push parts under credit, then an empty last one. Return the error that stopped the stream, if any."""
    credit, number, size_bytes = credit_of(request["credit"]), 0, 0
    for data in parts:
        while not credit.allows(number, size_bytes):
            credit = read_credit((await service.redis.brpop(request["credit"]["list"], PATIENCE_S))[1])
            if credit.error:
                return credit.error
        await service.respond(request, data, more=True, part=number if numbered else ...)
        number, size_bytes = number + 1, size_bytes + len(data)
    await service.respond(request, b"", part=number if numbered else ...)
    return None


async def read_all(caller):
    entries = [await caller.pop()]
    while entries[-1].get("more"):
        entries.append(await caller.pop())
    return entries


async def credit_error(service, request):
    while not (error := json.loads((await service.redis.brpop(request["credit"]["list"], PATIENCE_S))[1])["err"]):
        pass
    return error["code"]


async def until_no_keys_are_left(net):
    async def clean():
        for site in net.sites:
            if await site.redis.exists(keys.DEADLINES, *await site.redis.keys("rmb:streams:*")):
                return False
            if await site.redis.xlen(keys.OUTBOX):
                return False
            for name in await site.redis.keys(keys.CREDIT_PREFIX + "*"):
                assert await site.redis.ttl(name) != -1
        return True

    await until(clean)


@pytest.mark.smoke
async def test_parts_of_all_sizes_arrive_in_order(net):
    caller, service = net.sites
    parts = [b"", b"one", os.urandom(300_000), os.urandom(PART_BYTES_MAX), *(b"%d" % n for n in range(1500))]
    error, entries = await asyncio.gather(produce(service, await opened(net), parts), read_all(caller))
    assert error is None
    assert [payload(entry) for entry in entries] == [*parts, b""]
    assert [entry["part"] for entry in entries] == list(range(len(parts) + 1))
    assert {(entry["ref"], entry["src"], entry["err"]) for entry in entries} == {("my-ref", str(service.twin), None)}
    await until_no_keys_are_left(net)


async def test_a_single_response_is_the_last_part_and_opens_no_stream(net):
    caller, service = net.sites
    request = await opened(net)
    await service.respond(request, b"all")
    entry = await caller.pop()
    assert (payload(entry), entry["part"], entry["more"]) == (b"all", 0, False)
    assert not await service.redis.exists(keys.STREAMS_SENT, request["credit"]["list"])


async def test_a_plain_response_may_have_a_field_named_part(net):
    caller, service = net.sites
    await service.respond(await opened(net, stream=...), b"all", part=3)
    entry = await caller.pop()
    assert (entry["err"], payload(entry)) == (None, b"all")


async def test_parts_for_a_request_without_stream_are_an_error(net):
    caller, service = net.sites
    request = await opened(net, stream=...)
    assert "stream" not in request
    await service.respond(request, b"half", more=True)
    await service.respond(request, b"rest")
    assert (await caller.pop())["err"]["code"] == 400
    await until_no_keys_are_left(net)
    assert not await caller.redis.exists("my-ret")


async def test_a_stream_has_one_destination(net):
    caller, service = net.sites
    await caller.push(service.twin, caller.twin, stream=True)
    assert "exactly one destination" in (await caller.pop())["err"]["message"]


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"err": {"code": 7, "message": "disk full"}}, 7),
        ({"more": True, "part": 0}, 502),
        ({"more": True, "part": 2}, 502),
        ({}, 502),
        ({"more": True, "part": "x"}, 500),
        ({"more": True, "part": 1, "dat": "!" * 400_000}, 500),
    ],
    ids=["error", "second run", "gap", "second run without parts", "bad number", "bad base64"],
)
async def test_a_failure_of_the_service_is_the_last_entry(net, fields, code):
    caller, service = net.sites
    request = await opened(net)
    for _ in range(2):  # the repeat is dropped
        await service.respond(request, b"first", more=True, part=0)
    assert payload(await caller.pop()) == b"first"
    await service.respond(request, b"other", **fields)
    await service.respond(request, b"late", part=1)
    assert [entry["err"]["code"] for entry in await read_all(caller)] == [code]
    await until_no_keys_are_left(net)
    assert not await caller.redis.exists("my-ret")


async def test_a_slow_reader_pauses_the_service_and_the_timeout(net):
    caller, service = net.sites
    part = bytes(2**20)
    producer = asyncio.create_task(produce(service, await opened(net), [part] * 12))

    async def is_full():
        return await caller.redis.llen("my-ret") >= WINDOW_BYTES // len(part)

    await until(is_full)
    ((uid, deadline),) = await caller.redis.zrange(keys.DEADLINES, 0, -1, withscores=True)

    async def is_postponed():
        return await caller.redis.zscore(keys.DEADLINES, uid) >= deadline + 2

    await until(is_postponed)
    assert await caller.redis.llen("my-ret") == WINDOW_BYTES // len(part)
    assert not producer.done()
    assert [entry["err"] for entry in await read_all(caller)] == [None] * 13
    assert await producer is None


async def test_a_service_that_ignores_its_credit_is_stopped(net):
    caller, service = net.sites
    request = await opened(net)
    for _ in range(WINDOW_BYTES // 2**20 + 1):
        await service.respond(request, bytes(2**20), more=True)
    assert await credit_error(service, request) == 429
    assert (await read_all(caller))[-1]["err"]["code"] == 429
    await until_no_keys_are_left(net)


async def test_a_reader_that_leaves_stops_the_service(net):
    caller, service = net.sites
    endless = (bytes(FIRST_CREDIT.bytes) for _ in count())
    producer = asyncio.create_task(produce(service, await opened(net), endless))
    await caller.pop()
    await caller.redis.set("my-ret", keys.CALLER_GONE)
    error = await producer
    assert error[0] == 499
    await until_no_keys_are_left(net)
    await caller.redis.delete("my-ret")


async def test_a_service_that_vanishes_is_a_timeout(net):
    caller, service = net.sites
    request = await opened(net, exp=600)
    await service.respond(request, b"first", more=True)
    assert payload(await caller.pop()) == b"first"
    # A short `exp` could end before the first part. The checks of the empty list must not move this deadline.
    await caller.redis.zadd(keys.DEADLINES, {request["ref"]: int(time.time()) + 2})
    assert [entry["err"]["code"] for entry in await read_all(caller)] == [504]
    await until_no_keys_are_left(net)


async def test_a_position_that_redis_has_lost_is_an_error_and_no_gap(net):
    caller, service = net.sites
    request = await opened(net)
    await service.respond(request, b"first", more=True)
    await caller.pop()
    await caller.redis.delete(keys.STREAMS_RECEIVED)
    await service.respond(request, b"second", more=True)
    assert (await caller.pop())["err"]["code"] == 502
    assert await credit_error(service, request) == 499
    await until_no_keys_are_left(net)


@pytest.mark.release
async def test_too_many_streams_are_rejected_before_they_reach_the_service(net):
    """Requests that were queued below the limit still get their streams, up to twice the limit."""
    caller, service = net.sites
    ceiling = 2 * TWIN_STREAMS_MAX
    for number in range(ceiling + 1):
        await caller.push(service.twin, ret=f"ret-{number}", stream=True)
    requests = await service.pop_all(ceiling + 1, "msgbus.test.echo")
    for request in requests:
        await service.respond(request, more=True)
    assert (await caller.pop(f"ret-{ceiling - 1}"))["err"] is None
    error = (await caller.pop(f"ret-{ceiling}"))["err"]
    assert error["code"] == 502 and "has run" in error["message"]
    await caller.push(service.twin, stream=True)
    assert (await caller.pop())["err"]["code"] == 429
    assert not await service.redis.exists("msgbus.test.echo")
    for request in requests:
        await service.respond(request)
    await until_no_keys_are_left(net)


async def test_a_stream_survives_kills_of_both_gateways_and_the_relay(net):
    caller, service = net.sites
    parts = [b"%08d" % number * 8192 for number in range(600)]
    producer = asyncio.create_task(produce(service, await opened(net, exp=120), parts, numbered=False))
    entries = []
    for program in (service.gateway, caller.gateway, net.relay):
        entries += await caller.pop_all(140)  # more than a window, so that parts are in transit
        await program.kill()
        await program.start()
    entries += await read_all(caller)
    assert [payload(entry) for entry in entries] == [*parts, b""]
    assert await producer is None
    await until_no_keys_are_left(net)
