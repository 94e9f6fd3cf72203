"""What is said of a store that works and may lose things."""

from pathlib import Path
from typing import Any

from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.gateway.config import GatewayConfig
from tests.support.services import valkey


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
