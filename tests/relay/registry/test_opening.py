"""The registry that a relay opens, when it is elsewhere."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web
from redis.asyncio import Redis

from relay.monitoring.metrics import Metrics
from relay.registry.opening import open_lookup
from relay.settings.config import RelayConfig
from relay.signin.admission import AdmissionRule
from relay.signin.membership import AdmissionControl
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from tests.support.certificates import issue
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


async def test_an_untrusted_registry_is_explained_with_the_flags_of_a_relay(tmp_path: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*issue(1).write(tmp_path))
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context)
    url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, valkey(tmp_path) as (_, redis):
        for pin in (None, f"sha256/{'A' * 43}="):
            async with _open(redis, url, pin) as lookup:
                with pytest.raises(RegistryUnavailable, match="--registry-pin") as failure:
                    await lookup.get(1)
            assert "relay-pin" not in str(failure.value)


@asynccontextmanager
async def _open(redis: Redis, url: str, pin: str | None = None) -> AsyncIterator[TwinLookup]:
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        yield await open_lookup(
            stack,
            tasks,
            RelayConfig(registry=url, registry_pin=pin),
            app=web.Application(),
            domains=(),
            metrics=Metrics(),
            connect=lambda: redis,
            membership=AdmissionControl(AdmissionRule(), None, None),
        )
