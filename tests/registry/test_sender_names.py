"""How often the name of a sender that has none is looked up."""

import asyncio
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from rmb_peer.registry.cached import NOT_CACHED, CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.sender_names import METERED_ASK_AGAIN_S, SenderLookup
from rmb_peer.registry.site_names import SiteNames
from tests.support.hosted_registry import signer


@pytest.mark.parametrize(
    ("metered", "later_s", "name"),
    [(False, 30, None), (False, 300, "lisbon"), (True, 300, None), (True, METERED_ASK_AGAIN_S + 1, "lisbon")],
)
async def test_a_metered_gateway_rarely_asks_again(monkeypatch, metered, later_s, name):
    now_s, key, registry = 0.0, signer("a"), MemoryRegistry()
    monkeypatch.setattr("rmb_peer.registry.sender_names.time", SimpleNamespace(monotonic=lambda: now_s))
    cache = CachedRegistry(registry)
    twin = await cache.put(key, frozenset({"relay.test"}), None)
    names = SiteNames(cache, {}, clock=lambda: now_s)
    async with asyncio.TaskGroup() as tasks:
        senders = SenderLookup(cache, names, tasks.create_task, metered=metered)
        assert senders.peek(twin.id) is NOT_CACHED
        assert await senders.get(twin.id) == twin
        await registry.put_name(key, "lisbon")
        now_s = later_s
        assert senders.peek(twin.id) == twin
    assert names.peek_name(twin.id) == name
    await names.close()
    await cache.close()


async def test_a_failed_lookup_is_repeated_soon(monkeypatch):
    now_s, key, registry = 0.0, signer("a"), MemoryRegistry()
    monkeypatch.setattr("rmb_peer.registry.sender_names.time", SimpleNamespace(monotonic=lambda: now_s))
    cache = CachedRegistry(registry)
    twin = await cache.put(key, frozenset({"relay.test"}), None)
    await registry.put_name(key, "lisbon")
    names = SiteNames(cache, {}, clock=lambda: now_s)
    async with asyncio.TaskGroup() as tasks:
        senders = SenderLookup(cache, names, tasks.create_task)
        with patch.object(registry, "name_of", side_effect=RegistryUnavailable("busy")):
            await senders.get(twin.id)
        now_s = 2
        senders.peek(twin.id)
    assert names.peek_name(twin.id) == "lisbon"
    await names.close()
    await cache.close()
