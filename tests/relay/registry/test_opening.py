"""The registry that a relay opens, when it is elsewhere."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from aiohttp import web
from redis.asyncio import Redis

from relay.monitoring.metrics import Metrics
from relay.registry.opening import open_lookup
from relay.settings.config import RelayConfig
from relay.signin.admission import AdmissionRule
from relay.signin.membership import AdmissionControl
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from tests.support.hosted_registry import hosted, signer
from tests.support.services import valkey


async def test_twins_are_known_while_the_registry_is_away(tmp_path: Path) -> None:
    """A relay that restarts during an outage lets those sign in whom it knew before."""
    async with valkey(tmp_path) as (_, redis):
        async with hosted(redis) as url:
            registry = RelayHostedRegistry(url)
            twin = await registry.put(signer("a"), frozenset({"a.test"}), None)
            await registry.close()
            async with _open(redis, url) as lookup:
                assert await lookup.get(twin.id) == twin
        async with _open(redis, url) as lookup:
            assert await lookup.get(twin.id) == twin


@asynccontextmanager
async def _open(redis: Redis, url: str) -> AsyncIterator[TwinLookup]:
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        yield await open_lookup(
            stack,
            tasks,
            RelayConfig(registry=url),
            app=web.Application(),
            domains=(),
            metrics=Metrics(),
            connect=lambda: redis,
            membership=AdmissionControl(AdmissionRule(), None, None),
        )
