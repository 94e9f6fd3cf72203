"""A lease whose former holder cannot change a real Valkey."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from redis import exceptions

from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.fenced_lease import CannotFence, RedisLease
from rmb_peer.store.lease_members import members_of, members_text
from rmb_peer.store.library import open_redis
from rmb_peer.store.replica_setting import with_replicas
from tests.support.holding_proxy import holding_proxy
from tests.support.providers import Plan, rented
from tests.support.services import valkey

KEY = "job"


class World:
    """A server, and the leases and clients that are closed with it."""

    def __init__(self, url: str, redis: Any, stack: AsyncExitStack) -> None:
        self.url, self.redis, self._stack = url, redis, stack

    def lease(self, url: str = "") -> RedisLease:
        lease = RedisLease(StoreAddress.of(open_redis(url or self.url)), KEY, "job-", report=dict, lease_s=60)
        self._stack.push_async_callback(lease.close)
        return lease

    async def holder(self, url: str = "") -> RedisLease:
        lease = self.lease(url)
        assert await lease.take()
        return lease

    async def successor(self) -> RedisLease:
        await self.redis.delete(KEY)  # as if it had expired
        return await self.holder()

    def clients(self, lease: RedisLease, url: str = "") -> tuple[Any, StoreClient]:
        redis = lease.fence.apply(open_redis(url or self.url))
        client = StoreClient(StoreAddress.of(redis))
        self._stack.push_async_callback(redis.aclose)
        self._stack.push_async_callback(client.close)
        return redis, client


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    async with valkey(tmp_path, port=0) as (server, redis), AsyncExitStack() as stack:
        yield World(server.url, redis, stack)


async def test_one_holds_it_until_it_releases_it(world: World) -> None:
    first, second = await world.holder(), world.lease()
    epoch = first.fence.epoch
    assert not await second.watch()
    assert not await second.take()
    assert re.fullmatch(r"active on host .+; standby on host .+, heard \d+ s ago", members_text(second.members))
    await first.close()
    assert await second.take()
    assert second.fence.epoch > epoch
    assert members_text(second.members).endswith("; no standby")


async def test_a_former_holder_cannot_write_on_old_or_new_connections(world: World) -> None:
    first = await world.holder()
    redis, client = world.clients(first, world.url + "?client_name=mine")
    await redis.set("a", 1)
    await client.call(("SET", "a", 2))
    await world.successor()
    for _ in range(2):
        with pytest.raises(exceptions.ConnectionError) as by_library:
            await redis.set("a", 3)
        with pytest.raises(exceptions.ConnectionError) as by_client:
            await client.call(("SET", "a", 4))
    assert str(by_library.value) == str(by_client.value) == "this process has lost its lease"
    assert await world.redis.get("a") == b"2"
    assert not await first.take()


async def test_blocked_and_buffered_commands_are_discarded(world: World) -> None:
    async with holding_proxy(world.url) as proxy:
        first = await world.holder()
        (_, blocked), (_, buffered) = world.clients(first), world.clients(first, proxy.url)
        proxy.trap = re.compile(b"late")
        calls = asyncio.gather(
            blocked.call(("BLMOVE", "in", "out", "RIGHT", "LEFT", 0)),
            buffered.call(("SET", "late", 1)),
            return_exceptions=True,
        )
        await proxy.holding.wait()
        while not (await world.redis.info("clients"))["blocked_clients"]:
            await asyncio.sleep(0.01)
        await world.successor()
        await world.redis.lpush("in", "x")
        proxy.release()
        assert [type(result) for result in await calls] == [exceptions.ConnectionError] * 2
    assert await world.redis.exists("late", "out") == 0


async def test_a_holder_that_pauses_after_acquiring_does_not_disconnect_its_successor(world: World) -> None:
    async with holding_proxy(world.url) as proxy:
        proxy.trap = re.compile(b"LIST")
        paused = world.lease(proxy.url)
        taking = asyncio.create_task(paused.take())
        await proxy.holding.wait()
        _, client = world.clients(await world.successor())
        connection = await client.call(("CLIENT", "ID"))
        proxy.release()
        assert not await taking
        assert await client.call(("CLIENT", "ID")) == connection


async def test_the_holder_of_another_database_is_left_alone(world: World) -> None:
    _, client = world.clients(await world.holder(world.url + "/1"), world.url + "/1")
    connection = await client.call(("CLIENT", "ID"))
    await world.holder()
    assert await client.call(("CLIENT", "ID")) == connection


async def test_after_a_flush_the_holder_continues_and_the_standby_notices(world: World) -> None:
    first, second = await world.holder(), world.lease()
    fence = first.fence
    await second.watch()
    assert not second.rolled_back
    await world.redis.flushdb()
    await second.watch()
    assert second.rolled_back
    assert await first.take()
    assert first.fence == fence


async def test_a_restored_lease_does_not_leave_two_holders(world: World) -> None:
    """The key names the first holder again. Its next renewal disconnects the second."""
    first = await world.holder()
    second = await world.successor()
    redis, _ = world.clients(second)
    await redis.ping()
    await world.redis.set(KEY, first.fence.token)
    assert await first.take()
    assert not await second.take()
    with pytest.raises(exceptions.ConnectionError):
        await redis.set("a", 1)


async def test_a_holder_that_was_replaced_meanwhile_does_not_resume(world: World) -> None:
    first = await world.holder()
    await (await world.successor()).release()
    assert not await first.take()


async def test_a_process_that_was_paused_while_it_acquired_the_lease_can_take_over_later(world: World) -> None:
    paused = world.lease()
    paused._now_s = partial(next, iter([0.0]), 60.0)  # the pause begins when the last reply has arrived
    assert not await paused.take()
    await (await world.successor()).release()
    assert await paused.take()


async def test_a_full_redis_keeps_its_holder(world: World) -> None:
    """Otherwise nothing would empty its lists."""
    await world.redis.config_set("maxmemory", 1)
    lease = await world.holder()
    redis, _ = world.clients(lease)
    assert await redis.delete("a") == 0


async def test_a_replica_rejects_the_holder(world: World) -> None:
    """A successor could not close a connection there, which would work after a promotion."""
    _, client = world.clients(await world.holder())
    async with holding_proxy(world.url) as proxy:
        proxy.trap = re.compile(b"")
        await world.redis.replicaof("127.0.0.1", proxy.url.rpartition(":")[2])
        with pytest.raises(exceptions.ReadOnlyError):
            await client.call(("GET", "a"))


@pytest.mark.slow
@pytest.mark.parametrize("command", ["setname", "list", "kill"])
async def test_a_denied_command_is_named(world: World, command: str) -> None:
    await world.lease().check_rights()
    await world.redis.execute_command("ACL", "SETUSER", "default", f"-client|{command}")
    with pytest.raises(CannotFence, match=f"CLIENT {command.upper()}"):
        await world.lease().check_rights()


@pytest.mark.slow
async def test_a_providers_outage_is_not_a_denied_command(tmp_path) -> None:
    async with rented(tmp_path / "redis", Plan()) as provider:
        lease = RedisLease(StoreAddress.of(open_redis(provider.url)), "lease", "holder-", report=dict)
        await lease.check_rights()
        provider.error_for = lambda words: "ERR internal error"
        with pytest.raises(exceptions.ResponseError):
            await lease.check_rights()
        provider.error_for = lambda words: "NOPERM no permissions"
        with pytest.raises(CannotFence):
            await lease.check_rights()
        await lease.close()


async def test_a_demoted_primary_is_not_a_denied_command(world: World) -> None:
    """`CannotFence` ends the process, which must instead wait for the failover."""
    async with holding_proxy(world.url) as proxy:
        proxy.trap = re.compile(b"")
        await world.redis.replicaof("127.0.0.1", proxy.url.rpartition(":")[2])
        with pytest.raises(exceptions.ReadOnlyError):
            await world.lease(with_replicas(world.url, 1)).check_rights()


def test_damaged_and_silent_members() -> None:
    entries = {b"a": b"x {}", b"b": b"1000 [", b"c": b"1000 []", b"d": b'1000 {"host": "h", "pid": 7}'}
    text = members_text(members_of(None, entries, 11))
    assert text == "none holds the lease; silent on host h (pid 7), heard 10 s ago"
