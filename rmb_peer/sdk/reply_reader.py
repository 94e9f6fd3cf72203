"""Reads a client's reply list in batches. Entries are removed after they have arrived, so a lost reply loses none."""

import asyncio

from rmb_peer.queues.scripts import lua
from rmb_peer.sdk.batches import batch_size
from rmb_peer.sdk.reply_lists import SILENCE_S_MAX
from rmb_peer.store import exceptions
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import Packed, StoreConnection, pack
from rmb_peer.store.full import POLL_S, raise_unless_full
from rmb_peer.store.script import Script

NUMBER_TTL_S = 3600
"""Seconds for which Redis keeps the number of the last removed batch. TCP gives up a delayed command long before."""

_REMOVE = lua("remove_batch.lua")


class ReplyReader:
    """The only reader of one list, with a connection of its own."""

    def __init__(self, address: StoreAddress, name: str, wait_s: int) -> None:
        self._redis = StoreClient(address.with_silence_limit(), answer_s_max=wait_s + SILENCE_S_MAX)
        self._list = name
        self.number_key = name + ".read"
        """Holds the number of the last removed batch. Delete this key after the list."""
        self._remove = Script(_REMOVE, (name, self.number_key))
        self._wait_s = wait_s
        self._wait = pack(("BLMOVE", name, name, "RIGHT", "RIGHT", wait_s))
        self._number = 0  # of `_latest`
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
            except asyncio.CancelledError:  # the next clause would import redis-py
                raise
            except exceptions.NoPermissionError:  # this Redis user may have only BRPOP
                if self._latest:
                    raise
        popped = await self._redis.call(("BRPOP", self._list, self._wait_s))
        self._may_batch = False
        return [popped[1]] if popped else []

    async def _read_batch(self) -> list[bytes]:
        name = self._list
        connection = await self._redis.connect()
        if connection is not self._read_on:
            await self._begin_on(connection)
        self._read_on = None
        count = batch_size(self._latest)
        commands = [self._removal()] if self._latest else []
        replies = await connection.send_many([*commands, self._wait, pack(("LRANGE", name, -count, -2))])
        raise_unless_full(replies)
        self._latest = []
        self._number = self._number + 1
        oldest, newer = replies[-2:]
        if isinstance(oldest, Exception):  # a full Redis rejects BLMOVE
            self._latest = await connection.send(pack(("LRANGE", name, -count, -1)))
            if not self._latest:
                await asyncio.sleep(POLL_S)
        elif oldest is not None:
            self._latest = [*newer, oldest]
        self._read_on = connection
        return self._latest[::-1]

    async def _begin_on(self, connection: StoreConnection) -> None:
        """Remove the previous batch by value, because Redis may have lost it. Test the permissions of the script."""
        unused = self._list + ".unused"
        tests: list[Command] = [("GET", unused), ("SET", unused, "", "XX"), ("LLEN", unused)]
        tests += [("LTRIM", unused, 0, -1), ("LREM", unused, -1, "")]
        commands = [*map(pack, tests), pack(self._remove.load), self._removal(*self._latest)]
        raise_unless_full(await connection.send_many(commands))
        self._latest = []

    def _removal(self, *entries: bytes) -> Packed:
        return self._remove.packed((self._number, len(self._latest), NUMBER_TTL_S, *entries), bool(entries))

    async def close(self) -> None:
        """Close the connection."""
        await self._redis.close()
