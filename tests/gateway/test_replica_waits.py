"""Workers that wait for more replicas than the gateway does."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from rmb_peer.gateway.monitoring import replica_waits
from rmb_peer.gateway.monitoring.replica_waits import ReplicaWaits
from rmb_peer.queues.database.instance_guard import InstanceGuard, gateway_client_name
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.sdk import Service
from rmb_peer.store.library import open_redis
from tests.gateway.stories.outputs import checked
from tests.integration import test_following_relays
from tests.support.replicated import replicated
from tests.support.waiting import until, until_slowly

pytestmark = pytest.mark.slow

network, short_times = test_following_relays.network, test_following_relays.short_times


async def test_the_status_warns_while_a_worker_lacks_a_replica(network, tmp_path, monkeypatch):
    monkeypatch.setattr(replica_waits, "LASTING_S", 1.5)
    monkeypatch.setattr("rmb_peer.gateway.monitoring.status.PUBLISH_EVERY_S", 1.0)

    async def verdict():
        code, status = await checked(replace(hq.config, redis=group.primary.url))
        return code, "replicas_missing" in [one["code"] for one in status["problems"]]

    hq = await network.site("hq")
    await hq.stop()
    async with replicated(tmp_path / "group", 2, settings=["appendonly yes"]) as group:
        hq.redis = group.primary.client
        await hq.start(redis=f"{group.primary.url}?replicas=1")
        service = Service(f"{group.primary.url}?replicas=2")
        service.add("echo", lambda request: request.data)
        async with service:
            await until_slowly(verdict, equals=(0, False))
            replica = group.replicas[0]
            await replica.kill()
            await until_slowly(verdict, equals=(0, True))
            await group.rejoin(replica)
            await until_slowly(verdict, equals=(0, False))
        await hq.stop()


@pytest.fixture
async def server(tmp_path):
    async with replicated(tmp_path, 0) as group:
        yield group.primary


async def keep_waiting(url, wait_ms, name=None):
    async with open_redis(url, client_name=name) as redis:
        while True:
            await redis.execute_command("WAIT", 1, wait_ms)


@pytest.mark.parametrize(
    ("database", "wait_ms", "name", "lasting_s", "is_reported"),
    [
        pytest.param(0, 2000, None, 0, True, id="long waits"),
        pytest.param(0, 2000, None, 25, False, id="a short outage"),
        pytest.param(0, 200, None, 0, False, id="short waits"),
        pytest.param(1, 2000, None, 0, False, id="another database"),
        pytest.param(0, 2000, gateway_client_name(b"1"), 0, False, id="a gateway"),
    ],
)
async def test_which_waits_count(server, monkeypatch, database, wait_ms, name, lasting_s, is_reported):
    monkeypatch.setattr(replica_waits, "LASTING_S", lasting_s)
    monkeypatch.setattr(replica_waits, "QUIET_S", 3600)
    waits = ReplicaWaits(lambda: open_redis(server.url))
    seen = []

    async def has_looked_enough():
        seen.extend(waits.problems())
        return (await server.client.info("commandstats")).get("cmdstat_time", {}).get("calls", 0) >= 5

    async with AsyncExitStack() as stack:
        work = waits.run(), keep_waiting(f"{server.url}/{database}", wait_ms, name)
        stack.push_async_callback(end_tasks, list(map(asyncio.create_task, work)))
        waits.notice([{"cmd": "wait", "flags": "b", "idle": "1", "db": "0"}])
        await until_slowly(has_looked_enough)
    assert bool(seen) == is_reported


async def test_a_denied_client_list_ends_the_checks(server):
    async def denials():
        return sum(entry["count"] for entry in await server.client.acl_log())

    waits = ReplicaWaits(lambda: open_redis(server.url))
    guard = InstanceGuard(server.client, "own")
    async with AsyncExitStack() as stack:
        tasks = list(map(asyncio.create_task, (waits.run(), keep_waiting(server.url, 0))))
        stack.push_async_callback(end_tasks, tasks)

        async def is_suspicious():
            await guard.older()
            waits.notice(guard.clients)
            return (await server.client.info("commandstats")).get("cmdstat_time")

        await until_slowly(is_suspicious)
        await server.client.execute_command("ACL", "SETUSER", "default", "-client|list")
        await until(denials)
        assert await guard.older() == []
        assert not tasks[0].done()
        assert not list(waits.problems())
