"""A standby's key must be one of the twin whose record is stored in its Redis."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rmb_peer.gateway.identity.standby_key import KeyCheck
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.twin import Twin, WorkingKey
from rmb_peer.queues import keys
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.persistent_cache import encode_twin
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis
from tests.support.services import valkey

ROOT, ROTATED = b"r" * 32, b"w" * 32
STORED = Twin(7, ROOT, frozenset(), None)


async def test_only_a_key_that_is_not_stored_needs_the_registry(tmp_path: Path) -> None:
    async def obstacle(account: bytes, listed: Twin | None) -> str | None:
        async def get(twin_id: int) -> Twin:
            if listed is None:
                raise RegistryUnavailable("offline")
            return listed

        @asynccontextmanager
        async def registry() -> AsyncIterator[Any]:
            yield SimpleNamespace(get=get)

        store = StoreClient(StoreAddress.of(open_redis(server.url)))
        try:
            return await KeyCheck(store, account, registry).obstacle()
        finally:
            await store.close()

    async with valkey(tmp_path, port=0) as (server, redis):
        assert await obstacle(ROTATED, None) is None
        await redis.set(keys.OWN_RECORD, encode_twin(STORED, "any registry"))
        assert await obstacle(ROOT, None) is None
        assert "one of twin 7: offline" in str(await obstacle(ROTATED, None))
        assert await obstacle(ROTATED, replace(STORED, keys=(WorkingKey(ROTATED, 0, 1, b""),))) is None
        with pytest.raises(OtherError, match="belongs to twin 7"):
            await obstacle(ROTATED, STORED)
