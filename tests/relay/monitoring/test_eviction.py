"""A store that throws mailboxes away when its memory is full."""

from pathlib import Path
from typing import Any

import pytest
from redis.exceptions import NoPermissionError

from relay.former.eviction import EvictionWatch
from relay.monitoring.metrics import Metrics
from tests.support.services import valkey


async def test_it_is_told_once_and_stays_in_the_metrics(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Until the policy is right."""
    metrics = Metrics()
    async with valkey(tmp_path) as (_, redis):
        admin: Any = redis
        watch = EvictionWatch(redis, metrics.evicting)
        await watch.look()
        assert b"relay_store_may_evict 0" in metrics.text()
        await admin.config_set("maxmemory", "100mb")
        await admin.config_set("maxmemory-policy", "volatile-lru")
        await watch.look()
        await watch.look()
        assert b"relay_store_may_evict 1" in metrics.text()
        assert caplog.text.count("maxmemory-policy is") == 1
        await admin.config_set("maxmemory-policy", "noeviction")
        await watch.look()
        assert b"relay_store_may_evict 0" in metrics.text()


async def test_a_store_that_does_not_tell() -> None:
    """Some hosts refuse INFO."""

    class Hosted:
        async def info(self, section: str) -> None:
            raise NoPermissionError("INFO")

    told: list[bool] = []
    store: Any = Hosted()
    await EvictionWatch(store, told.append).look()
    assert told == []
