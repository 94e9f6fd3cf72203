"""A push stamps its requests. A failed one says whether the request may have been sent."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

from rmb_peer.queues import keys
from rmb_peer.sdk import Client, StoreUnavailable
from tests.support.waiting import NEVER_S, PATIENCE_S, until


@pytest.mark.parametrize("method", ["call", "stream", "send"])
@pytest.mark.parametrize("reply", [None, b"", b"-OOM command not allowed\r\n", b"-LOADING the dataset\r\n"])
async def test_only_an_unconfirmed_request_may_have_been_sent(tmp_path_factory, method, reply):
    async def redis(reader, writer):
        stack.callback(writer.close)
        while b"TIME" in (sent := await reader.read(65536)):
            writer.write(b"-NOPERM denied\r\n" * 2)
        if b"LPUSH" in sent:
            writer.write(reply)
        writer.close()

    path, not_sent = tmp_path_factory.mktemp("push") / "s", reply != b""
    async with AsyncExitStack() as stack, Client(f"unix://{path}") as client:
        if reply is not None:
            stack.callback((await asyncio.start_unix_server(redis, path)).close)
        sending = getattr(client, method)(7, "x", timeout_s=PATIENCE_S)
        unknown = "may or may not be delivered" if method == "send" else "may have been sent"
        with pytest.raises(StoreUnavailable, match="was not sent" if not_sent else unknown) as raised:
            await (anext(aiter(sending)) if method == "stream" else sending)
    assert raised.value.not_sent == not_sent


@pytest.mark.parametrize("method", ["call", "stream"])
async def test_a_request_has_the_gateways_time_and_can_be_withdrawn(redis_url, redis, method):
    await redis.set(keys.EXPIRY_CLOCK, "-7200.000")
    earliest_s, _ = await redis.time()
    async with Client(redis_url) as client:
        sending = getattr(client, method)(7, "x", timeout_s=NEVER_S)
        task = asyncio.ensure_future(anext(aiter(sending)) if method == "stream" else sending)
        entry = await until(lambda: redis.lindex(keys.LOCAL_REQUESTS, 0))
        task.cancel()
        await asyncio.wait([task])
    latest_s, _ = await redis.time()
    assert earliest_s < json.loads(entry)["now"] + 7200 <= latest_s + 2
    assert not await redis.exists(keys.LOCAL_REQUESTS)


@pytest.mark.parametrize("method", ["call", "send"])
async def test_closing_ends_the_wait(redis_url, redis, method):
    async with Client(redis_url) as client:
        task = asyncio.create_task(getattr(client, method)(7, "x", timeout_s=NEVER_S))
        await until(lambda: redis.llen(keys.LOCAL_REQUESTS))
    with pytest.raises(StoreUnavailable, match=r"closed.* may "):
        await asyncio.wait_for(task, PATIENCE_S)
