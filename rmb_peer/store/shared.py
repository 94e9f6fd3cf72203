"""One pipelined Redis client for all of a service's commands that do not block, also those of redis-py code."""

import asyncio
from typing import Any

from redis.asyncio import Redis
from redis.asyncio.client import Pipeline

from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import Packed

BULK_BYTES = 256 * 1024
"""Size from which script calls take turns. The value is an estimate."""


class SharedClient(StoreClient):
    """A client that sends large script calls in turn on a second connection, so that no heartbeat waits for them."""

    def __init__(self, address: StoreAddress) -> None:
        super().__init__(address)
        self._uploads = StoreClient(address)
        self._turn = asyncio.Lock()

    async def run_packed(self, packed: Packed, load: Command) -> Any:
        if sum(map(len, packed)) < BULK_BYTES:
            return await super().run_packed(packed, load)
        async with self._turn:
            return await self._uploads.run_packed(packed, load)

    async def close(self) -> None:
        await asyncio.gather(super().close(), self._uploads.close())


class RedisAdapter(Redis):
    """redis-py's methods on the connection of a `StoreClient`.

    It is for commands whose replies are the same in RESP 2 and 3, and for pipelines without a transaction.
    """

    def __init__(self, redis: Redis, store: StoreClient) -> None:
        """Use the settings of `redis` and the connection of `store`. The caller closes both."""
        super().__init__(connection_pool=redis.connection_pool)
        self._store = store

    async def execute_command(self, *words: Any, **options: Any) -> Any:
        name, *arguments = words
        reply = await self._store.call((*name.split(), *arguments))
        options.pop("keys", None)  # for redis-py's cache
        parse: Any = self.response_callbacks.get(name)
        return reply if parse is None else parse(reply, **options)

    def pipeline(self, transaction: bool = True, shard_hint: str | None = None) -> Pipeline:
        assert not transaction
        return _Pipeline(self)


class _Pipeline(Pipeline):
    def __init__(self, redis: RedisAdapter) -> None:
        super().__init__(redis.connection_pool, redis.response_callbacks, False, None)
        self._call = redis.execute_command

    async def execute(self, raise_on_error: bool = True) -> list[Any]:
        calls = [self._call(*words, **options) for words, options in self.command_stack]
        self.command_stack = []
        return await asyncio.gather(*calls, return_exceptions=not raise_on_error)
