"""What is said of a store that works and may lose things."""

from pathlib import Path
from typing import Any

import pytest
from redis.exceptions import ResponseError

from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.commands.shared.command_line import redis_unreachable
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.inspection.health import gateway_problems
from tests.support.services import valkey
from tests.support.waiting import until


async def test_a_store_that_may_lose_messages(tmp_path: Path) -> None:
    """Memory that is emptied, no file, no gateway: each with what to type."""
    async with valkey(tmp_path, port=0) as (server, client):
        store: Any = client
        await store.config_set("maxmemory", "100mb")
        await store.config_set("maxmemory-policy", "volatile-lru")
        await store.config_set("appendonly", "no")
        found = {one.what: one for one in examine_store(GatewayConfig(redis=server.url))}
        assert found["store"].result == "ok"
        assert [found[what].result for what in ("memory", "disk", "gateway")] == ["warning"] * 3
        assert "noeviction" in found["memory"].advice and "appendonly yes" in found["disk"].advice


def test_an_embedded_store_without_its_gateway(tmp_path: Path) -> None:
    """That is no fault of the store."""
    [only] = examine_store(GatewayConfig(redis="embedded", data=tmp_path))
    assert only.result == "warning" and "start the gateway" in only.advice


@pytest.mark.slow
@pytest.mark.parametrize("lacking", ["disk", "memory"])
async def test_a_full_store_is_not_mistaken_for_a_wrong_url(tmp_path, lacking) -> None:
    """`doctor`, `status` and the commands that write all name what is lacking."""
    async with valkey(tmp_path, port=0) as (server, store):
        if lacking == "memory":
            await store.config_set("maxmemory", "1")
        else:
            (Path((await store.config_get("dir"))["dir"]) / "dump.rdb").mkdir()
            await store.config_set("save", "3600 1")
            await store.bgsave()

            async def has_failed():
                return (await store.info("persistence"))["rdb_last_bgsave_status"] == "err"

            await until(has_failed)
        with pytest.raises(ResponseError) as rejected:
            await store.lpush("list", "x")
        found = [one.advice for one in examine_store(GatewayConfig(redis=server.url)) if one.result == "wrong"]
        await store.config_set("save", "")
    (problem,) = gateway_problems({}, f"refuses writes: {rejected.value}")
    for advice in (found[0], problem.remedy, redis_unreachable(server.url, rejected.value).rpartition(". ")[2]):
        assert {"disk": "space on its disk", "memory": "raise its memory limit"}[lacking] in advice
