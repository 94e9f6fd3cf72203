"""Clients of redis-py: a failover, and URLs that they cannot use."""

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from redis import exceptions

from rmb_peer.store.library import open_redis, open_synchronous_redis
from tests.support.ports import CLOSED
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S


async def test_a_demoted_server_is_left(tmp_path: Path) -> None:
    """Reads would still succeed there, so only a new connection finds the new primary. Idle ones are closed, too."""
    async with valkey(tmp_path, port=0) as (server, redis):
        admin: Any = redis
        client: Any = open_redis(server.url)
        script = client.register_script("return redis.call('SET', KEYS[1], 'x')")
        await script(keys=["key"])
        before = await client.client_id()
        assert await client.client_id() == before
        await admin.replicaof("127.0.0.1", CLOSED)
        for write in (lambda: client.set("key", "x"), lambda: script(keys=["key"])):
            with pytest.raises(exceptions.ReadOnlyError):
                await write()
            after = await client.client_id()
            assert after != before
            before = after
        await asyncio.gather(*(client.ping() for _ in range(5)))
        assert len(await admin.client_list()) > 5
        with pytest.raises(exceptions.ReadOnlyError):
            await client.set("key", "x")
        async with asyncio.timeout(PATIENCE_S):
            while len(await admin.client_list()) > 1:
                await asyncio.sleep(0.01)
        await admin.replicaof("NO", "ONE")
        assert await client.set("key", "x")
        await client.aclose()


async def test_more_calls_than_connections_wait(tmp_path: Path) -> None:
    """They are answered as connections become free."""
    async with valkey(tmp_path, port=0) as (server, _):
        client: Any = open_redis(server.url, max_connections=2)
        answers = await asyncio.gather(*(client.rpush("list", "x") for _ in range(20)))
        assert sorted(answers) == list(range(1, 21))
        assert len(await client.client_list()) <= 3
        await client.aclose()


@pytest.mark.parametrize("open_client", [open_redis, partial(open_synchronous_redis, answer_s_max=1)])
@pytest.mark.parametrize("url", ["redis://:s3cret", "redis://h?s3cret=1", "redis://h?protocol=s3cret"])
def test_a_url_that_cannot_be_used_is_not_repeated(url: str, open_client: Any) -> None:
    """Any part of it may belong to a password."""
    with pytest.raises(ValueError, match=r"in connection URL|redis://") as refused:
        open_client(url)
    assert "s3cret" not in str(refused.value)


@pytest.mark.slow
@pytest.mark.parametrize("single", [False, True])
@pytest.mark.parametrize("end", ["cancel", "close", "cancel the closing"])
async def test_nothing_stays_open_whenever_the_end_comes(store_of_worker: str, end: str, single: bool) -> None:
    """At each turn of the event loop, from before the connection until the answer. No cancellation is lost."""
    for turns in range(40):
        client: Any = open_redis(store_of_worker, single_connection_client=single, repeats=1, socket_timeout=60)
        task = asyncio.create_task(client.ping())
        if end == "cancel the closing":
            await task
            task = asyncio.create_task(client.aclose())
            await asyncio.sleep(0)
        for _ in range(turns):
            await asyncio.sleep(0)
        cancelled = end != "close" and task.cancel()
        if end != "cancel the closing":
            await client.aclose()
        await asyncio.gather(task, return_exceptions=True)
        pool = client.connection_pool
        assert not any(one.is_connected for one in (*pool._available_connections, *pool._in_use_connections)), turns
        assert task.cancelled() == cancelled, (turns, task)
        assert client.connection is None, turns


async def test_a_timeout_while_closing_is_no_error(tmp_path):
    async def stalled():
        raise exceptions.TimeoutError("Timed out closing connection after 5")

    async with valkey(tmp_path, port=0) as (server, _):
        client = open_redis(server.url)
        await client.ping()
        await client.connection_pool.retire(stalled())
        assert not any(connection.is_connected for connection in client.connection_pool._made)
