"""Services and clients use few Redis connections, and a broken one loses nothing of a batch. On a real Valkey."""

import asyncio
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit

import pytest
from redis.exceptions import RedisError

from rmb_peer.queues import keys
from rmb_peer.sdk import Service, streams
from rmb_peer.sdk.reply_reader import ReplyReader
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.library import open_redis
from tests.sdk.test_service import serving
from tests.support.proxy import Proxy
from tests.support.requests import answered, entry
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

UIDS = [f"u-{number:03}" for number in range(100)]


class Breaking(Proxy):
    """Breaks the first connection on which `marker` passes, in either direction."""

    def __init__(self, url, marker):
        super().__init__(urlsplit(url).port)
        self.marker = marker

    async def to_client(self, data, connection):
        if self.marker in data and not self.losses:
            self.losses += 1
            raise ConnectionError
        return data

    to_server = to_client


def named(url):
    return f"{url}?client_name=counted"


async def connections(redis):
    return sum(client["name"] == "counted" for client in await redis.client_list())


def recording(url, runs):
    service = Service(url)

    @service.command("x", concurrency=32)
    async def record(request):
        runs.append(request.uid)

    return service


async def ask_all(redis):
    await redis.lpush("msgbus.x", *(entry(ref=uid) for uid in UIDS))
    assert sorted([(await answered(redis))["ref"] for _ in UIDS]) == UIDS


async def test_32_workers_use_two_connections(redis_url, redis):
    runs = []
    async with serving(recording(named(redis_url), runs)):
        await ask_all(redis)
        assert await connections(redis) == 2
        assert await redis.scard(keys.LEASES) == 32
    assert runs == UIDS


@pytest.mark.parametrize("marker", [b"u-010", b"\nLMOVE", b'"dst"'])
async def test_requests_run_once_and_in_order_despite_a_broken_connection(redis_url, redis, marker):
    runs = []
    async with Breaking(redis_url, marker) as door, serving(recording(door.url, runs)):
        await ask_all(redis)
    assert (runs, door.losses, await redis.llen(keys.LOCAL_REPLIES)) == (UIDS, 1, 0)


async def test_a_rejected_response_delays_no_other(redis_url, redis):
    await redis.set("wrong", "type")
    await redis.lpush("msgbus.x", entry(ret="wrong"))
    async with serving(recording(redis_url, [])):
        await ask_all(redis)
        await redis.delete("wrong")
    assert await redis.llen("wrong") == 1


async def test_a_cancelled_service_takes_nothing_while_a_handler_cleans_up(redis_url, redis):
    service, began, cleaned = Service(named(redis_url)), asyncio.Event(), asyncio.Event()

    @service.command("x", concurrency=2)
    async def linger(request):
        began.set()
        while not cleaned.is_set():
            with suppress(asyncio.CancelledError):
                await cleaned.wait()
        raise asyncio.CancelledError

    async def reader_is_closed():
        return await connections(redis) == 1

    await redis.lpush("msgbus.x", entry())
    task = asyncio.create_task(service.serve())
    await asyncio.wait_for(began.wait(), PATIENCE_S)
    task.cancel()
    try:
        await until(reader_is_closed)
    finally:
        cleaned.set()
        await asyncio.gather(task, return_exceptions=True)


async def read_all(url):
    reader, batches = ReplyReader(StoreAddress.of(open_redis(url)), "replies", 20), []
    async with asyncio.timeout(PATIENCE_S):
        while sum(map(len, batches)) < len(UIDS):
            try:
                batches.append(await reader.read())
            except RedisError:
                continue
    await reader.close()
    assert len(batches) <= 5
    return [raw.decode() for batch in batches for raw in batch]


@pytest.mark.parametrize("marker", [b"u-000", b"u-010", b"u-090", b"LTRIM", b"\n0\r\n$2\r\n-2\r", b"\n-65\r"])
async def test_responses_arrive_once_and_in_order_despite_a_broken_connection(redis_url, redis, marker):
    await redis.lpush("replies", *UIDS)
    async with Breaking(redis_url, marker) as door:
        assert (await read_all(door.url), door.losses) == (UIDS, 1)


async def test_responses_are_read_from_a_full_redis(tmp_path):
    async with valkey(tmp_path) as (server, redis):
        await redis.lpush("replies", *UIDS)
        await redis.config_set("maxmemory", 1)
        assert await read_all(server.url) == UIDS


async def test_unused_connections_of_streams_are_closed(redis_url, redis, monkeypatch):
    monkeypatch.setattr(streams, "IDLE_S", 0.01)
    pops = streams.PopConnections(StoreAddress.of(open_redis(named(redis_url))))

    async def none_is_left():
        return not await connections(redis)

    for _ in range(2):
        await redis.lpush("parts", *"aaa")
        assert await asyncio.gather(*(pops.pop("parts", PATIENCE_S) for _ in range(3))) == [b"a"] * 3
        await until(none_is_left)
    await pops.close()


@asynccontextmanager
async def user_without(redis, url, command):
    await redis.execute_command("ACL", "SETUSER", "narrow", "reset", "on", ">pw", "~*", "+@all", f"-{command}")
    try:
        yield url.replace("://", "://narrow:pw@")
    finally:
        await redis.acl_deluser("narrow")


@pytest.mark.parametrize("command", ["blmove", "lrange", "ltrim", "lrem"])
async def test_a_client_needs_no_command_for_batches(redis_url, redis, command):
    await redis.lpush("replies", *UIDS)
    async with user_without(redis, redis_url, command) as url:
        client, read = open_redis(url), []
        reader = ReplyReader(StoreAddress.of(client), "replies", 1)
        try:
            while len(read) < len(UIDS):
                read += map(bytes.decode, await reader.read())
        finally:
            await reader.close()
            await client.aclose()
    assert (read, await redis.llen("replies")) == (UIDS, 0)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["lmove", "eval"])
async def test_a_service_needs_no_command_for_batches(redis_url, redis, command):
    runs = []
    async with user_without(redis, redis_url, command) as url, serving(recording(url, runs)):
        await ask_all(redis)
    assert (runs, await redis.scard(keys.LEASES)) == (UIDS, 0)
