"""Services and clients use few Redis connections, and a broken one loses nothing of a batch. On a real Valkey."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from hashlib import sha1
from urllib.parse import urlsplit

import pytest
from hiredis import Reader
from redis.exceptions import RedisError

from rmb_peer.queues import keys
from rmb_peer.sdk import Client, Service, leasing, request_reader, streams
from rmb_peer.sdk.reply_reader import ReplyReader
from rmb_peer.store.address import UNACKNOWLEDGED_S_MAX, StoreAddress
from rmb_peer.store.connection import StoreConnection
from rmb_peer.store.library import open_redis
from rmb_peer.store.shared import BULK_BYTES
from tests.sdk.test_service import serving
from tests.support.proxy import Proxy
from tests.support.requests import answered, entry, value
from tests.support.services import valkey
from tests.support.waiting import NEVER_S, PATIENCE_S, until

UIDS = [f"u-{number:03}" for number in range(100)]


class Breaking(Proxy):
    """Breaks the first connection on which `marker` passes, in either direction."""

    def __init__(self, url, marker):
        super().__init__(urlsplit(url).port)
        self.marker = marker

    async def to_client(self, data, connection):
        if self.marker in data and not self.losses:
            self.losses, self.lost = 1, data
            raise ConnectionError
        return data

    to_server = to_client

    async def deliver_late(self):
        """Run the first of the lost commands, as if the network had only delayed it."""
        commands = Reader()
        commands.feed(self.lost)
        async with open_redis(self.url) as redis:
            await redis.execute_command(*commands.gets())


def named(url):
    return f"{url}?client_name=counted"


async def connections(redis):
    return sum(client["name"] == "counted" for client in await redis.client_list())


async def blocked(redis):
    return [client["id"] for client in await redis.client_list() if "b" in client["flags"]]


def recording(url, runs, concurrency=32):
    service = Service(url)

    @service.command("x", concurrency=concurrency)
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


async def test_a_request_that_a_replaced_connection_moves_late_is_run(redis_url, redis, monkeypatch):
    monkeypatch.setattr(request_reader, "RECHECK_S", 0)
    monkeypatch.setattr(request_reader, "TAKE_S_MAX", 0.1)
    runs = []
    async with Breaking(redis_url, b"BLMOVE") as door, serving(recording(door.url, runs)):
        await until(lambda: blocked(redis))
        (lease_list,) = {word for word in door.lost.split() if word.startswith(keys.LEASE_PREFIX.encode())}
        await redis.lpush(lease_list, entry(ref="late"))
        assert (await answered(redis))["ref"] == "late"
        await ask_all(redis)
    assert runs == ["late", *UIDS]


@pytest.mark.parametrize("count", [1, 5])
async def test_a_wait_that_outlives_its_connection_delays_and_reorders_nothing(redis_url, redis, monkeypatch, count):
    monkeypatch.setattr(request_reader, "TAKE_S_MAX", NEVER_S)
    monkeypatch.setattr(request_reader, "RECHECK_S", NEVER_S)
    runs = []

    async def both_wait():
        return len(await blocked(redis)) == 2

    async with Breaking(redis_url, b"BLMOVE") as door, serving(recording(door.url, runs, concurrency=1)):
        (new_wait,) = await until(lambda: blocked(redis))
        old_wait = asyncio.create_task(door.deliver_late())
        await until(both_wait)
        monkeypatch.setattr(request_reader, "TAKE_S_MAX", 0.1)
        await redis.client_unblock(new_wait)  # Redis serves the longest wait first
        await until(both_wait)
        await redis.lpush("msgbus.x", *(entry(ref=uid) for uid in UIDS[:count]))
        await old_wait
        await until(lambda: redis.llen(keys.LOCAL_REPLIES), equals=count)
    assert runs == UIDS[:count]


async def test_a_wait_ends_well_before_its_silent_connection_is_replaced(redis_url, redis):
    """Otherwise it could outlive the service, and take a request that is sent after a planned stop."""
    async with Breaking(redis_url, b"BLMOVE") as door, serving(recording(door.url, [])):
        await until(lambda: door.losses)
    commands = Reader()
    commands.feed(door.lost)
    assert 0 < float(commands.gets()[-1]) < UNACKNOWLEDGED_S_MAX / 2


class SlowUpload(Proxy):
    """Holds up the connection that uploads a payload of x's, until `may_pass` is set."""

    def __init__(self, url):
        super().__init__(urlsplit(url).port)
        self.has_seen_upload = False
        self.may_pass = asyncio.Event()

    async def to_server(self, data, connection):
        if b"eHh4" * 100 in data:
            self.has_seen_upload = True
            await self.may_pass.wait()
        return data


async def test_the_upload_of_a_large_response_delays_no_heartbeat(redis_url, redis, monkeypatch):
    monkeypatch.setattr(StoreConnection, "_check_timeout", lambda _: None)
    monkeypatch.setattr(StoreAddress, "with_silence_limit", lambda address, _: address)
    monkeypatch.setattr(leasing, "BEATS_PER_LEASE", 1000)
    async with SlowUpload(redis_url) as door:
        service = Service(door.url)
        service.add("x", lambda request: b"x" * BULK_BYTES)
        await redis.lpush("msgbus.x", entry())
        async with serving(service):
            try:
                await until(lambda: door.has_seen_upload)
                for _ in range(2):  # one heartbeat may have been in flight
                    await redis.delete(keys.COMMANDS)
                    await until(lambda: redis.exists(keys.COMMANDS))
            finally:
                door.may_pass.set()
    assert await redis.llen(keys.LOCAL_REPLIES) == 1


@pytest.mark.parametrize("is_requeued", [False, True])
async def test_a_large_request_is_uploaded_only_if_its_lease_is_lost(redis_url, redis, monkeypatch, is_requeued):
    monkeypatch.setattr(leasing.Slot, "regain", lambda _: asyncio.sleep(0))
    request = entry(dat="eHh4" * (BULK_BYTES // 4))
    async with SlowUpload(redis_url) as door:
        door.may_pass.set()
        service = Service(door.url)

        @service.command("x")
        async def lose_lease(_):
            if is_requeued:
                (lease_list,) = await redis.smembers(keys.LEASES)
                await redis.set(f"rmb:tries:{sha1(request).hexdigest()}", 1)
                await redis.lmove(lease_list, "msgbus.x")
            return 5

        await redis.lpush("msgbus.x", request)
        async with serving(service):
            assert value(await answered(redis)) == 5
    assert door.has_seen_upload == is_requeued
    assert await redis.keys("msgbus.*") == await redis.keys(keys.LEASE_PREFIX + "*") == []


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


@pytest.mark.parametrize("marker", [b"u-000", b"u-010", b"u-090", b"LTRIM", b"BLMOVE", b"\n-64\r"])
async def test_responses_arrive_once_and_in_order_despite_a_broken_connection(redis_url, redis, marker):
    await redis.lpush("replies", *UIDS)
    async with Breaking(redis_url, marker) as door:
        assert (await read_all(door.url), door.losses) == (UIDS, 1)


@asynccontextmanager
async def broken_after_a_batch(url, marker):
    """Yield a proxy and a reader that has returned `a`, and has then lost its connection at `marker`."""
    async with Breaking(url, b"not yet") as door:
        reader = ReplyReader(StoreAddress.of(open_redis(door.url)), "replies", 1)
        try:
            assert await reader.read() == [b"a"]
            door.marker = marker
            with pytest.raises(RedisError):
                await reader.read()
            yield door, reader
        finally:
            await reader.close()


async def test_a_late_removal_from_a_replaced_connection_removes_nothing(redis_url, redis):
    await redis.lpush("replies", "a", "b")
    async with broken_after_a_batch(redis_url, b"BLMOVE") as (door, reader):
        assert await reader.read() == [b"b"]
        await redis.lpush("replies", "c", "d")
        await door.deliver_late()
        assert await reader.read() == [b"c", b"d"]


async def test_a_repeated_removal_keeps_an_equal_response(redis_url, redis):
    """A call to several twins can get the same error for each."""
    await redis.lpush("replies", "a", "a", "b")
    async with broken_after_a_batch(redis_url, b"\na\r") as (_, reader):
        assert (await reader.read())[0] == b"a"


async def test_a_repeated_removal_keeps_the_responses_in_an_emptied_redis(redis_url, redis):
    await redis.lpush("replies", "a")
    async with broken_after_a_batch(redis_url, b"BLMOVE") as (_, reader):
        await redis.flushall()
        await redis.script_flush()
        await redis.lpush("replies", "b")
        assert await reader.read() == [b"b"]


async def test_a_late_removal_takes_no_other_receipt_of_an_ordered_list(redis_url, redis):
    async with Breaking(redis_url, b"not yet") as door:
        async with Client(door.url) as client, client.order("default") as order:
            sending = asyncio.create_task(order.send(1))
            request = json.loads((await redis.brpop(keys.ORDERED, PATIENCE_S))[1])
            await until(lambda: blocked(redis))
            door.marker = request["ret"].encode()
            receipt = {"ref": request["ref"], "grp": "default", "src": "1", "now": 1, "num": 7}
            await redis.lpush(request["ret"], json.dumps(receipt))
            assert await sending == 7
            await until(lambda: door.losses)
        await redis.lpush(request["ret"], "unread")
        await door.deliver_late()
    assert await redis.llen(request["ret"]) == 1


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


@pytest.mark.parametrize("command", ["blmove", "lrange", "ltrim", "lrem", "llen", "get", "set", "script", "evalsha"])
async def test_a_client_needs_no_command_for_batches(redis_url, redis, command):
    await redis.lpush("replies", *UIDS[:5])
    async with user_without(redis, redis_url, command) as url:
        client, read = open_redis(url), []
        reader = ReplyReader(StoreAddress.of(client), "replies", 1)
        try:
            while len(read) < 5:
                read += map(bytes.decode, await reader.read())
        finally:
            await reader.close()
            await client.aclose()
    assert (read, await redis.llen("replies")) == (UIDS[:5], 0)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["lmove", "eval"])
async def test_a_service_needs_no_command_for_batches(redis_url, redis, command):
    runs = []
    async with user_without(redis, redis_url, command) as url, serving(recording(url, runs)):
        await ask_all(redis)
    assert (runs, await redis.scard(keys.LEASES)) == (UIDS, 0)
