"""A gateway watches the evictions of a Redis that hides its policy."""

import os
from dataclasses import replace

import pytest

from rmb_peer.gateway.monitoring.hidden_memory import HiddenMemory
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.fact_reader import FactReader
from rmb_peer.store.facts import StatedMemory
from rmb_peer.store.full import call_of
from rmb_peer.store.library import open_redis
from tests.support.providers import PLANS, rented


@pytest.mark.slow
async def test_an_eviction_is_in_the_next_status(tmp_path):
    """`doctor` relies on that status to tell new evictions from old ones."""
    plan = replace(PLANS["redis-cloud"], settings={"maxmemory": "8mb", "maxmemory-policy": "allkeys-random"})
    async with rented(tmp_path / "redis", plan) as provider:
        client = StoreClient(StoreAddress.of(open_redis(provider.url)))
        hidden = HiddenMemory(call_of(client), FactReader(StatedMemory(2**23, "noeviction")))
        await hidden.refresh()
        assert hidden.problems() == []
        for number in range(100):
            await provider.redis.set(f"cache:{number}", os.urandom(100_000))
        await hidden.refresh()
        await client.close()
    assert [problem.code for problem in hidden.problems()] == ["store_unsuitable"]
