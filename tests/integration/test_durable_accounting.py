"""A message that a receiver loses or cannot take ends with an error, and holds up no other."""

import base64
import json
import os
from functools import partial

import pytest

from rmb_peer.commands import dead
from rmb_peer.commands import send as send_command
from rmb_peer.durable import keys as durable_keys
from rmb_peer.queues import keys
from tests.support.gateways import request_json
from tests.support.processes import run_here
from tests.support.programs import payload
from tests.support.services import put_back, snapshot
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

MIB = 1024 * 1024
LIST = "msgbus.test.echo"

shared = shared_network(("-k", "ed25519"), ("-k", "ed25519", "--message-bytes-max", "2MiB"))
net = tidy_network()


async def send(site, twin, *payloads, **fields):
    entries = (request_json(twin, dat=base64.b64encode(one).decode(), **fields) for one in payloads)
    await site.redis.lpush(keys.LOCAL_REQUESTS, *entries)


@pytest.mark.parametrize("is_running", [False, True], ids=["stopped", "running"])
async def test_a_restored_receiver_leads_to_dead_letters_for_exactly_what_it_lost(net, is_running):
    a, b = net.sites
    await a.redis.delete(keys.DEAD)
    await send(a, b.twin, b"kept", keep=86400, one_way=True)
    await until(lambda: b.redis.llen(LIST), equals=1)
    backup = await snapshot(b.redis)
    await send(a, b.twin, b"lost 1", b"lost 2", keep=86400, one_way=True)
    await until(lambda: a.redis.zcard(durable_keys.AWAITED_DEADLINES), equals=3)
    if is_running:
        backup.pop(keys.STATUS_LIVE.encode())  # as in any backup that is older than a few seconds
        await put_back(b.redis, backup)
    else:
        await b.gateway.kill()
        await put_back(b.redis, backup)
        await b.gateway.start()
    assert all("restore" in error["err"]["message"] for error in await a.pop_all(2))
    assert (await run_here(dead.main, "retry", "--all", "--may-be-done", "--redis", a.store.url)).code == 0
    received = await b.pop_all(3, LIST)
    assert sorted(map(payload, received)) == [b"kept", b"lost 1", b"lost 2"]
    for request in received:
        await b.respond(request)
    await until(lambda: a.redis.exists(durable_keys.AWAITED_DEADLINES), equals=0)
    assert not await a.redis.exists("my-ret")


@pytest.mark.parametrize("fields", [{}, {"keep": 86400}], ids=["plain", "durable"])
@pytest.mark.parametrize(("size", "cause"), [(3 * MIB, "--message-bytes-max"), (MIB, "proto-max-bulk-len")])
async def test_a_request_that_is_too_large_for_the_receiver_fails_at_once(net, fields, size, cause):
    a, b = net.sites
    await b.redis.config_set("proto-max-bulk-len", MIB)
    try:
        await send(a, b.twin, os.urandom(size), b"next", exp=600, **fields)
        error = (await a.pop())["err"]
        assert (error["code"], cause in error["message"]) == (413, True)
        await b.respond(following := await b.pop(LIST))
        assert (payload(following), (await a.pop())["err"]) == (b"next", None)
    finally:
        await b.redis.config_set("proto-max-bulk-len", 512 * MIB)


@pytest.mark.parametrize(
    ("fields", "size"),
    [({}, MIB), ({"keep": 86400}, MIB), ({"keep": 86400}, 3 * MIB)],
    ids=["plain", "redis", "gateway"],
)
async def test_a_response_that_is_too_large_for_its_caller_becomes_an_error(net, fields, size):
    a, b = net.sites
    await b.redis.config_set("proto-max-bulk-len", MIB)
    try:
        await send(b, a.twin, b"?", exp=600, **fields)
        await a.respond(await a.pop(LIST), os.urandom(size))
        error = (await b.pop())["err"]
        assert (error["code"], "the service has run" in error["message"]) == (413, True)
    finally:
        await b.redis.config_set("proto-max-bulk-len", 512 * MIB)


async def test_a_key_is_an_error_for_another_command_and_a_marked_duplicate_for_another_payload(net):
    a, b = net.sites

    async def sent(command, data):
        flags = ("--key", "k", "--wait", "delivered", "--json", "--redis", a.store.url)
        ended = await run_here(send_command.main, str(b.twin), command, data, *flags)
        result = json.loads(ended.out)
        return ended.code, (result["err"] or {}).get("code") or result["duplicate"], "payload_differs" in result

    assert await sent("order.new", "1") == (0, False, False)
    assert await sent("order.new", "1") == (0, True, False)
    assert await sent("order.new", "2") == (0, True, True)
    assert await sent("order.cancel", "1") == (1, 409, False)
    assert (await b.redis.llen("msgbus.order.new"), await b.redis.llen("msgbus.order.cancel")) == (1, 0)
    await b.respond(await b.pop("msgbus.order.new"))
    for place, unfinished in ((b, keys.OWED_DEADLINES), (a, durable_keys.AWAITED_DEADLINES)):
        await until(partial(place.redis.exists, unfinished), equals=0)  # or the next test finds this message


@pytest.mark.ci_rows("volatile-lru")
@pytest.mark.parametrize("policy", ["volatile-lru", "allkeys-lru"])
async def test_an_evicted_list_is_never_taken_for_processed(net, policy):
    a, b = net.sites
    await send(a, b.twin, b"1", keep=3600, one_way=True)
    await until(lambda: a.redis.zcard(durable_keys.AWAITED_DEADLINES), equals=1)
    await b.redis.config_set("maxmemory-policy", policy)
    await b.gateway.kill()
    await b.gateway.start()
    before = (await b.redis.config_get("maxmemory"))["maxmemory"]
    try:
        await b.redis.set("cache", bytes(8 * MIB), ex=600)
        await b.redis.config_set("maxmemory-policy", "volatile-ttl", "maxmemory-samples", 64)  # only this key goes
        await b.redis.config_set("maxmemory", (await b.redis.info("memory"))["used_memory"] - MIB)
        await until(lambda: b.redis.exists("cache"), equals=0)
        await b.redis.config_set("maxmemory", before, "maxmemory-policy", policy)
        assert await b.redis.ttl(LIST) == -1
        await b.redis.delete(LIST)  # taken by a service, or evicted if that was possible
        (owed,) = await b.redis.zrange(keys.OWED_DEADLINES, 0, -1)
        await b.redis.zadd(keys.OWED_DEADLINES, {owed: (await b.redis.time())[0] - 1})
        await until(lambda: a.redis.exists(durable_keys.AWAITED_DEADLINES), equals=0)
        errors = [json.loads(one)["err"]["message"] for one in await a.redis.lrange("my-ret", 0, -1)]
        assert ["evicted" in text for text in errors] == [policy == "allkeys-lru"]
    finally:
        await b.redis.config_set("maxmemory", before, "maxmemory-policy", "noeviction")
