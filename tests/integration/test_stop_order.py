"""A stop hands out no new work, lets running jobs finish while the site is online, and only then closes Redis."""

import asyncio
import json
import os
import signal
from contextlib import AsyncExitStack

import pytest
from redis.exceptions import ResponseError

from rmb_peer.queues import keys
from rmb_peer.queues.leasing.lease_upkeep import await_workers, let_workers_finish
from rmb_peer.queues.scripts import lua
from rmb_peer.sdk import Service, leasing
from rmb_peer.store.library import open_redis
from tests.support.gateways import request_json, response_json
from tests.support.programs import GatewayProgram, RelayProgram, new_secret
from tests.support.requests import answered, compact, entry
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

QUEUE = "msgbus.x"


async def step(redis, worker, *arguments):
    return await redis.eval(await redis.get(keys.WORKER_SCRIPT), 1, keys.lease_list(worker, "1", "x"), *arguments)


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_killed", [False, True])
async def test_a_stopping_site_responds_and_keeps_its_backlog_for_the_next_start(tmp_path, is_killed):
    async with AsyncExitStack() as stack:
        relay = RelayProgram(tmp_path / "relay")
        stack.push_async_callback(relay.stop)
        await relay.start()
        gateway = GatewayProgram([relay.url], "embedded:socket", new_secret(), "--data", str(tmp_path / "site"))
        stack.push_async_callback(gateway.stop)

        async def start():
            await gateway.start()
            return await stack.enter_async_context(open_redis((await gateway.event("gateway runs"))["redis"]))

        async def reports_stop():
            return json.loads(await redis.get(keys.STATUS_LIVE) or "{}").get("state") == "stopping"

        async def finish(worker, request):
            assert await step(redis, worker, "finish", request, response_json(json.loads(request))) == 1

        redis = await start()
        await redis.lpush(keys.LOCAL_REQUESTS, *[request_json(gateway.twin, cmd="x", exp=600)] * 4)
        await until(lambda: redis.lindex(QUEUE, 3))
        short, long = [await step(redis, worker, "take", 600) for worker in "ab"]
        backlog = await redis.lrange(QUEUE, 0, -1)
        os.kill(gateway.pid, signal.SIGTERM)
        await gateway.event("waiting for workers to finish")
        await finish("a", short)
        await redis.brpoplpush(QUEUE, keys.lease_list("a", "1", "x"), 1)
        with pytest.raises(ResponseError, match="is stopping"):
            await step(redis, "a", "take", 600)
        await until(lambda: redis.exists("my-ret"))
        assert json.loads(await redis.rpop("my-ret"))["err"] is None
        if is_killed:
            await until(reports_stop)
            await gateway.kill()
            redis = await start()
            await finish("b", long)
        else:
            await finish("b", long)
            assert await gateway.ended() == 0
            redis = await start()
        for request in reversed(backlog):
            assert await step(redis, "a", "take", 600) == request
            await finish("a", request)
        await until(lambda: redis.lindex("my-ret", 2))


async def test_a_service_begins_nothing_until_the_next_start(tmp_path):
    async with valkey(tmp_path, port=0) as (server, redis):

        async def has_reacted():
            return await redis.exists(keys.LOCAL_REPLIES) or "cmdstat_lmove" in await redis.info("commandstats")

        service = Service(server.url)
        service.add("x", lambda _: 1)
        await let_workers_finish(redis)
        await redis.lpush(QUEUE, *(compact(entry(ref=ref)) for ref in "abc"))
        serving = asyncio.create_task(service.serve())
        try:
            await until(has_reacted)
            assert await redis.eval(lua("take_spare.lua"), 2, QUEUE, "spare", 9, 9999, 0) == 0
            assert await redis.llen(QUEUE) == 3
            await await_workers(redis, is_embedded=True)
            assert [(await answered(redis))["ref"] for _ in range(3)] == list("abc")
        finally:
            service.stop()
            await asyncio.wait_for(serving, PATIENCE_S)
        assert not service.aborted


async def test_a_stopped_service_ends_although_redis_cannot_take_its_response(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(leasing, "RESPOND_S_MAX", 0)
    begun = asyncio.Event()
    redis_gone = asyncio.Event()

    async def job(_):
        begun.set()
        await redis_gone.wait()

    async with valkey(tmp_path, port=0) as (server, redis):
        service = Service(server.url)
        service.add("x", job)
        serving = asyncio.create_task(service.serve())
        await redis.lpush(QUEUE, entry())
        await asyncio.wait_for(begun.wait(), PATIENCE_S)
    redis_gone.set()
    await until(lambda: "cannot use redis" in caplog.text)
    service.stop()
    await asyncio.wait_for(serving, PATIENCE_S)
    assert service.aborted
    assert "stopped before the response could be pushed" in caplog.text
