"""Reads a client's reply list in batches. Entries are removed after they have arrived, so a lost reply loses none."""

import asyncio

from redis.exceptions import NoPermissionError, OutOfMemoryError, RedisError

from rmb_peer.sdk.batches import batch_size
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, StoreConnection, pack
from rmb_peer.store.full import POLL_S


class ReplyReader:
    """The only reader of one list, with a connection of its own."""

    def __init__(self, address: StoreAddress, name: str, wait_s: int) -> None:
        self._redis = StoreClient(address, answer_s_max=wait_s + ANSWER_S_MAX)
        self._list = name
        self._wait_s = wait_s
        self._latest: list[bytes] = []
        self._read_on: StoreConnection | None = None  # where `_latest` is known to be the end of the list
        self._may_batch = True

    async def read(self) -> list[bytes]:
        """Remove the previous batch, and wait for the next. It has the oldest entry first, and may be empty.

        Raises:
            RedisError: Redis is unavailable or rejects a command. The next call continues where this one began.
        """
        if self._may_batch:
            try:
                return await self._read_batch()
            except NoPermissionError:  # this Redis user may have only BRPOP
                if self._latest:
                    raise
        popped = await self._redis.call(("BRPOP", self._list, self._wait_s))
        self._may_batch = False
        return [popped[1]] if popped else []

    async def _read_batch(self) -> list[bytes]:
        name, connection = self._list, await self._redis.connect()
        if connection is not self._read_on:  # a count could now remove unread entries
            while self._latest:
                await connection.send(pack(("LREM", name, -1, self._latest[-1]), large=True))
                self._latest.pop()
            # These remove nothing. They test the permissions before a batch depends on them.
            await self._redis.call_many([("LREM", name, -1, ""), ("LTRIM", name, 0, -1)])
        self._read_on, count = None, batch_size(self._latest)
        commands: list[Command] = [("LTRIM", name, 0, -1 - len(self._latest))] if self._latest else []
        commands += [("BLMOVE", name, name, "RIGHT", "RIGHT", self._wait_s), ("LRANGE", name, -count, -2)]
        replies = await connection.send_many([pack(command) for command in commands])
        for reply in replies:
            if isinstance(reply, RedisError) and not isinstance(reply, OutOfMemoryError):
                raise reply
        self._latest = []
        oldest, newer = replies[-2:]
        if isinstance(oldest, OutOfMemoryError):  # a full Redis rejects BLMOVE
            self._latest = await connection.send(pack(("LRANGE", name, -count, -1)))
            if not self._latest:
                await asyncio.sleep(POLL_S)
        elif oldest is not None:
            self._latest = [*newer, oldest]
        self._read_on = connection
        return self._latest[::-1]

    async def close(self) -> None:
        """Close the connection."""
        await self._redis.close()
