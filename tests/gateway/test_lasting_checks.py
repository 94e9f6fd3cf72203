"""Rules that name nobody, and lost redundancy: each warning comes and goes with a real event."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration import name_refresher
from rmb_peer.gateway.monitoring import redundancy
from rmb_peer.store.library import open_synchronous_redis
from rmb_peer.store.replicas import replica_problem
from tests.integration import test_following_relays
from tests.support.replicated import NAME, replicated
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

network, short_times = test_following_relays.network, test_following_relays.short_times


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(redundancy, "SETTLE_S", 0.3)
    monkeypatch.setattr("rmb_peer.store.redundancy.SETTLE_S", 0.3)
    monkeypatch.setattr(redundancy, "PAIRED_S", 0)
    monkeypatch.setattr(name_refresher, "RETRY_S", 0.2)


async def warns(site, *codes):
    async def listed():
        live = await site.live()
        return live and {(one["code"], one["severity"]) for one in live["problems"]}

    await until(listed, equals={(code, "warning") for code in codes})


@pytest.mark.release
async def test_rules_that_name_nobody(network):
    shop = await network.site("shop", allow=("hq:*",), deny=("porto:*",))
    await warns(shop, "access_denies_all", "name_unknown")
    await network.site("porto")
    await warns(shop, "name_unknown")
    await network.site("hq")
    await warns(shop)


@asynccontextmanager
async def standby_of(site):
    gateway = Gateway(replace(site.config, standby=True), site.identity)
    running = asyncio.create_task(gateway.run())
    try:
        await until(lambda: gateway._standby and gateway._standby.redundancy._expected)
        yield
    finally:
        gateway.stop()
        await asyncio.wait_for(running, PATIENCE_S)


@pytest.mark.release
async def test_a_standby_that_has_gone(network):
    hq = await network.site("hq", standby=True)
    await warns(hq)
    async with standby_of(hq):
        await hq.stop()
        await warns(hq, "standby_missing")
        async with standby_of(hq):
            await warns(hq)


@pytest.mark.release
async def test_sentinels_and_replicas(network, tmp_path):
    hq = await network.site("hq")
    await hq.stop()
    async with replicated(tmp_path / "group", 2, 1) as group:
        sentinel = group.sentinels[0].client
        await sentinel.execute_command("SENTINEL", "DEBUG", "info-period", 200, "tilt-trigger", 600_000)
        await sentinel.execute_command("SENTINEL", "SET", NAME, "quorum", 2)  # it must not fail over
        hq.redis = group.primary.client
        await hq.start(redis=f"{group.sentinel_url}?replicas=1")
        await warns(hq)

        replica = group.replicas[0]
        await replica.client.config_set("replica-priority", 50)
        await warns(hq, "replicas_unsafe")
        await replica.kill()
        await warns(hq, "replicas_missing")
        await group.rejoin(replica)
        await warns(hq)

        await hq.redis.execute_command("ACL", "SETUSER", "watcher", "on", ">secret", "-@all")
        for node in group.replicas:
            await node.client.execute_command("ACL", "SETUSER", "watcher", "on", ">secret", "+@all", "&*")
        await sentinel.execute_command("SENTINEL", "SET", NAME, "auth-user", "watcher", "auth-pass", "secret")
        await warns(hq, "sentinel_unusable")
        await hq.redis.execute_command("ACL", "SETUSER", "watcher", "+@all", "&*")
        await warns(hq)
        await hq.stop()


async def test_a_primary_that_demands_more_replicas_counts_as_short_of_them(tmp_path):
    async with replicated(tmp_path, 1, settings=["min-replicas-to-write 2"]) as group:
        with open_synchronous_redis(group.primary.url, answer_s_max=PATIENCE_S) as redis:
            assert "min-replicas-to-write" in await asyncio.to_thread(replica_problem, redis, 1)
