"""A Redis at `maxmemory` drains by itself, whichever list has filled it. Real relay, gateways and servers."""

import asyncio
import base64
import json
import os
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path

import pytest
import pytest_asyncio
from redis.asyncio import Redis
from redis.exceptions import OutOfMemoryError

from relay.store.keys import presence_key
from rmb_peer.commands import status
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.queues import keys
from rmb_peer.queues.codec.ordered_messages import OrderedRequest, write_request
from rmb_peer.queues.codec.topic_messages import NewPublication, write_publication
from rmb_peer.sdk import Client, Service
from rmb_peer.store.full import RESERVE_BYTES
from tests.px.campaigns.cluster import cluster, start
from tests.sdk.test_service import serving
from tests.support.gateways import request_json, response_json
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, network, new_secret, payload, running
from tests.support.requests import entry
from tests.support.services import valkey
from tests.support.topics import LIST, subscribe
from tests.support.waiting import PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

MIB = 2**20
DATA = os.urandom(15_000)
DAT = base64.b64encode(DATA).decode()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    async with cluster(names=("alpha",), out="none") as members:
        await start(members)
        ordered = ("--order", str(members[0].config), "--order-groups", "g")
        async with network(tmp_path_factory.mktemp("network"), ordered, ()) as made:
            yield made


@pytest_asyncio.fixture(loop_scope="module")
async def net(shared):
    yield shared
    for place in shared.sites:
        await place.redis.config_set("maxmemory", 0)
    await shared.tidy()


async def used(redis):
    return (await redis.info("memory"))["used_memory"]


async def fill(redis, name, make, room_bytes=3 * MIB, at_once=1):
    """Push until Redis rejects it, and return the number of entries. Closing connections does not make room."""
    await redis.config_set("maxmemory", limit := await used(redis) + room_bytes)
    with suppress(OutOfMemoryError):
        for number in count(0, at_once):
            await redis.lpush(name, *map(make, range(number, number + at_once)))
    await redis.config_set("maxmemory", limit - MIB // 2)
    assert not await has_room(redis)
    return await redis.llen(name)


async def has_room(redis):
    with suppress(OutOfMemoryError):
        return await redis.setrange(keys.PROBE, 0, "") == 0
    return False


async def eventually(condition):
    async with asyncio.timeout(PATIENCE_S):
        while not await condition():
            await asyncio.sleep(0.02)


@asynccontextmanager
async def always_full(redis):
    await redis.config_set("maxmemory", 1)
    try:
        yield
    finally:
        await redis.config_set("maxmemory", 0)


async def status_of(place):
    ended = await run_here(status.main, "--redis", place.store.url, "--json")
    return ended.code, json.loads(ended.out)


async def requests(a, b):
    b.serve("test.echo", lambda _: b"1")
    yield keys.LOCAL_REQUESTS, lambda _: request_json(b.twin, dat=DAT), lambda n: a.pop_all(n)


async def durable(a, b):
    """The backlog is several times the default quota."""

    async def work(total):
        received = await b.pop_all(total, "msgbus.test.echo", PATIENCE_S)
        for request in received:  # until then, their copies use the sender's memory
            await b.respond(request)
        return received

    message = request_json(b.twin, dat=DAT, keep=3600, one_way=True, ret=...)
    yield keys.LOCAL_REQUESTS, lambda _: message, work


async def responses(a, b):
    await b.redis.lpush(keys.LOCAL_REQUESTS, *[request_json(a.twin)] * 300)
    asked = await a.pop_all(300, "msgbus.test.echo")
    yield keys.LOCAL_REPLIES, lambda n: response_json(asked[n], DATA), b.pop_all


async def publications(a, b):
    await subscribe(a, "news")
    message = write_publication(NewPublication(None, "news", DATA, None, None))
    yield keys.PUBLICATIONS, lambda _: message, lambda n: a.pop_all(n, LIST, PATIENCE_S)


async def ordered(a, b):
    async def read(total):
        async with Client(a.store.url) as client, asyncio.timeout(PATIENCE_S):
            messages = aiter(client.order("g"))
            return [{"data": (await anext(messages)).payload} for _ in range(total)]

    yield keys.ORDERED, lambda n: write_request(OrderedRequest(str(n), "g", DATA, None, None)), read


@pytest.mark.parametrize("kind", [requests, durable, responses, publications, ordered])
async def test_a_gateway_starts_on_a_full_redis_and_drains_it(net, kind):
    a, b = net.sites
    [(name, make, read)] = [one async for one in kind(a, b)]
    await a.gateway.stop()
    total = await fill(a.redis, name, make)
    await a.gateway.start()
    got = await read(total)
    assert len(got) == total > 100
    assert [one for one in got if one.get("err") or one.get("missed")] == []
    assert await a.redis.xlen(keys.DEAD) == 0
    if kind is not publications:  # the last ones are kept for a minute
        await eventually(lambda: has_room(a.redis))


async def test_a_leased_service_starts_on_a_full_redis_and_drains_it(net):
    a, b = net.sites
    await a.redis.lpush(keys.LOCAL_REQUESTS, *[request_json(b.twin, dat=DAT)] * 200)

    async def arrived():
        return await b.redis.llen("msgbus.test.echo") == 200

    await eventually(arrived)
    service = Service(b.store.url)
    service.command("test.echo", description="Echo")(lambda request: request.payload)
    async with always_full(b.redis), serving(service):
        assert [payload(one) for one in await a.pop_all(200, patience_s=PATIENCE_S)] == [DATA] * 200


@pytest.mark.release
async def test_a_service_does_not_pile_up_responses_without_a_gateway(net):
    b = net.sites[1]
    await b.gateway.stop()
    await b.redis.lpush("msgbus.x", *[entry(cmd="x", ref=str(n)) for n in range(100)])
    service = Service(b.store.url)
    service.command("x", concurrency=1)(lambda _: DATA)
    async with always_full(b.redis), serving(service):
        await b.redis.config_resetstat()

        async def has_polled():
            return (await b.redis.info("commandstats")).get("cmdstat_blmove", {}).get("rejected_calls", 0) > 20

        await eventually(has_polled)
        assert await b.redis.llen(keys.LOCAL_REPLIES) == 16
    await b.redis.delete(keys.LOCAL_REPLIES)


async def test_a_stream_ends_between_two_full_sites(net):
    a, b = net.sites
    service, go_on = Service(b.store.url), asyncio.Event()

    @service.command("count")
    async def parts(_):
        yield 0
        await go_on.wait()
        for number in range(1, 300):
            yield number

    async with serving(service), Client(a.store.url) as client, asyncio.timeout(PATIENCE_S):
        stream = aiter(client.stream(b.twin, "count", None))
        await anext(stream)
        async with always_full(a.redis), always_full(b.redis):
            go_on.set()
            assert len([part async for part in stream]) == 299


async def test_a_full_receiver_rejects_requests_and_defers_durable_messages(net):
    a, b = net.sites
    async with always_full(b.redis):
        await a.push(b.twin, keep=3600, one_way=True, ret=...)
        await a.push(b.twin)
        assert (await a.pop())["err"] == {"code": 429, "message": "the receiver's Redis is full: try again later"}

        async def is_deferred():
            return any("Redis is full" in queue["reason"] for queue in (await status_of(a))[1]["durable"])

        await eventually(is_deferred)
        assert not await b.redis.exists("msgbus.test.echo")
        code, shown = await status_of(b)
        assert (code, shown["running"], "maxmemory" in shown["store_problem"]) == (4, True, True)
    assert payload(await b.pop("msgbus.test.echo")) == b"hello"


async def test_a_full_relay_lets_a_receiver_empty_its_mailbox(net):
    a, b = net.sites
    async with Redis.from_url(url_in(net.relay.folder)) as store:
        await b.gateway.stop()

        async def has_left():
            return not await store.exists(presence_key(b.twin))

        async def holds(count):
            return await store.xlen(f"stream:{b.twin}") == count

        await eventually(has_left)
        await store.delete(f"stream:{b.twin}")
        await a.redis.lpush(keys.LOCAL_REQUESTS, *[request_json(b.twin, dat=DAT)] * 100)
        await eventually(lambda: holds(100))
        async with always_full(store):
            await b.gateway.start()
            await b.pop_all(100, "msgbus.test.echo", PATIENCE_S)
            await eventually(lambda: holds(0))


@pytest.mark.release
async def test_a_standby_with_a_replica_starts_on_a_full_redis(net, tmp_path):
    b = net.sites[1]
    async with (
        valkey(tmp_path / "primary", server_port()) as (server, redis),
        valkey(tmp_path / "replica", server_port()) as (_, replica),
    ):
        await redis.config_set("repl-diskless-sync-delay", 0)
        await replica.replicaof("127.0.0.1", (await redis.config_get("port"))["port"])
        total = await fill(redis, keys.LOCAL_REQUESTS, lambda _: request_json(b.twin, dat=DAT))
        flags = ("--standby", "--redis-replicas", "1")
        async with running(GatewayProgram([net.relay.url], server.url, new_secret(), *flags)):
            await b.pop_all(total, "msgbus.test.echo", PATIENCE_S)


async def test_a_gateway_that_starts_on_a_full_disk_is_running_and_resumes(net):
    a, b = net.sites
    await b.gateway.stop()
    await b.push(a.twin)
    in_the_way = Path((await b.redis.config_get("dir"))["dir"]) / "dump.rdb"
    in_the_way.mkdir()
    await b.redis.config_set("save", "3600 1")
    await b.redis.bgsave()

    async def has_failed():
        return (await b.redis.info("persistence"))["rdb_last_bgsave_status"] == "err"

    await eventually(has_failed)
    b.gateway.events.clear()
    starting = asyncio.create_task(b.gateway.start())

    async def waits():
        return any("MISCONF" in line.get("reason", "") for line in b.gateway.events)

    await eventually(waits)
    code, shown = await status_of(b)
    in_the_way.rmdir()
    await b.redis.config_set("save", "")
    await starting
    assert (code, shown["running"], "MISCONF" in shown["store_problem"]) == (4, True, True)
    assert payload(await a.pop("msgbus.test.echo")) == b"hello"


@pytest.mark.release
async def test_small_messages_for_an_offline_site_overshoot_only_by_the_reserve(net):
    """Each takes several times as much memory in its queue. This test is the last, since it leaves a backlog."""
    a, b = net.sites
    await asyncio.gather(a.gateway.stop(), b.gateway.stop())
    message = request_json(b.twin, keep=3600, one_way=True, ret=...)
    total = await fill(a.redis, keys.LOCAL_REQUESTS, lambda _: message, 6 * MIB, at_once=500)
    before = await used(a.redis)
    await a.gateway.start()
    await a.redis.config_resetstat()

    async def waits():
        return (await a.redis.info("commandstats")).get("cmdstat_blmove", {}).get("rejected_calls", 0) > 10

    await eventually(waits)
    assert await used(a.redis) - before < RESERVE_BYTES + 2 * MIB
    await a.gateway.stop()
    left, queued = await a.redis.llen(keys.LOCAL_REQUESTS), await a.redis.zcard("rmb:durable:deadlines")
    assert (left + await a.redis.xlen(keys.OUTBOX) + queued, left > 0, queued > 0) == (total, True, True)
    await a.redis.flushall()
