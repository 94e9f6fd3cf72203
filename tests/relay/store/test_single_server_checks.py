"""A relay checks the memory and persistence of a single Redis server, also of one that hides facts."""

import os
from contextlib import suppress
from dataclasses import replace

import pytest
from redis.exceptions import OutOfMemoryError

from relay.monitoring import store_checks
from rmb_peer.store import redundancy
from tests.support.named_network import relay_on
from tests.support.providers import PLANS, Plan, rented
from tests.support.relay_problems import ADMIN, assert_everywhere

pytestmark = pytest.mark.slow

HIDING = replace(PLANS["redis-cloud"], settings={"maxmemory": "8mb"})
STATED = "--redis-maxmemory=8MiB", "--redis-maxmemory-policy=noeviction"


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(store_checks, "CHECK_EVERY_S", 0.1)
    monkeypatch.setattr(redundancy, "SETTLE_S", 0.2)


@pytest.mark.release
async def test_a_server_without_persistence_is_reported_until_it_has_it(tmp_path):
    async with (
        rented(tmp_path / "redis", Plan({"appendonly": "no"})) as provider,
        relay_on(None, provider.url, tmp_path, ADMIN) as relay,
    ):
        await assert_everywhere(relay, "store_not_persistent")
        await provider.redis.config_set("appendonly", "yes")
        await assert_everywhere(relay)


async def test_hidden_memory_is_reported_until_it_is_stated(tmp_path):
    async with rented(tmp_path / "redis", HIDING) as provider:
        async with relay_on(None, provider.url, tmp_path, ADMIN) as relay:
            await assert_everywhere(relay, "store_memory_unknown")
        async with relay_on(None, provider.url, tmp_path, ADMIN, *STATED) as relay:
            await assert_everywhere(relay)


@pytest.mark.release
async def test_an_eviction_refutes_the_stated_policy(tmp_path):
    async with (
        rented(tmp_path / "redis", HIDING) as provider,
        relay_on(None, provider.url, tmp_path, ADMIN, *STATED) as relay,
    ):
        await assert_everywhere(relay)
        await provider.redis.config_set("maxmemory-policy", "volatile-ttl")
        names = [f"cache:{number}" for number in range(100)]
        for name in names:
            with suppress(OutOfMemoryError):
                await provider.redis.set(name, os.urandom(100_000), px=100_000)
        await provider.redis.config_set("maxmemory", 0)
        await assert_everywhere(relay, "store_may_evict")
