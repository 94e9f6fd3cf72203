"""Clients with redis-py's interface: a failover, cancellation, and URLs that they cannot use."""

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from redis import exceptions

from rmb_peer.store.library import open_redis, open_synchronous_redis
from tests.support.ports import CLOSED
from tests.support.services import emptied, valkey
from tests.support.waiting import PATIENCE_S, until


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
@pytest.mark.parametrize("end", ["cancel", "close", "cancel the closing"])
async def test_nothing_stays_open_whenever_the_end_comes(store_of_worker: str, end: str) -> None:
    """At each turn of the event loop, from before the connection until the answer. No cancellation is lost."""
    for turns in range(40):
        client: Any = open_redis(store_of_worker, client_name="ending", repeats=1, socket_timeout=60)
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
        assert task.cancelled() == cancelled, (turns, task)
        with open_synchronous_redis(store_of_worker, answer_s_max=PATIENCE_S) as admin:
            await until(lambda: all(one["name"] != "ending" for one in admin.client_list()))


async def test_a_cancelled_pop_takes_nothing_and_delays_nothing(store_of_worker: str) -> None:
    async with emptied(store_of_worker) as admin, open_redis(store_of_worker) as client:

        async def blocked() -> int:
            return (await client.info("clients"))["blocked_clients"]

        async def is_unblocked() -> bool:
            return not await blocked()

        pop = asyncio.create_task(client.blpop(["list"]))
        await until(blocked)
        pop.cancel()
        await until(is_unblocked)
        await admin.rpush("list", "x")
        assert await client.lrange("list", 0, -1) == [b"x"]


async def test_a_transaction_with_a_rejected_command_has_no_effect(store_of_worker: str) -> None:
    async with emptied(store_of_worker), open_redis(store_of_worker) as client:
        with pytest.raises(exceptions.ResponseError, match="wrong number of arguments"):
            await client.pipeline().set("key", 1).execute_command("GET").execute()
        assert await client.pipeline().get("key").hset("hash", "a", 1).hgetall("hash").execute() == [
            None,
            1,
            {b"a": b"1"},
        ]


async def test_closing_a_client_ends_its_subscriptions(store_of_worker: str) -> None:
    async with open_redis(store_of_worker) as client:
        news = client.pubsub()
        await news.subscribe("one", "two")
        assert [(await news.get_message(timeout=None))["channel"] for _ in range(2)] == [b"one", b"two"]
        assert await news.get_message(timeout=0) is None
    for call in (news.get_message(timeout=None), news.get_message(timeout=None), client.pubsub().subscribe("one")):
        with pytest.raises(exceptions.ConnectionError):
            await call
