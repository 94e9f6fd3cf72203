"""Tracks which of the relay processes that share one Redis are alive.

Each process sends a heartbeat every second, which is valid for five seconds. Redis's clock decides, so the processes'
clocks need not agree. A process that was silent for too long (paused, or disconnected from Redis) is removed by the
others and learns this from its next heartbeat.

A process that is alone saves a heartbeat to the append-only file only if something else was saved since its last saved
one. A Redis that restarts with that heartbeat has therefore lost nothing.
"""

from collections.abc import Awaitable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, cast

from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import JOINS, PROCESSES, PROCESSES_CHANNEL
from relay.store.settings import LIFE_S
from rmb_peer.store.heartbeats import FILE_END
from rmb_peer.store.lua_folder import LuaFolder

_BEAT = LuaFolder("relay/delivery")("beat.lua")


@dataclass(frozen=True, slots=True)
class HeartbeatResult:
    """What a relay process learns from Redis about itself and the other processes when it sends a heartbeat.

    Attributes:
        lived: whether this process was still registered as alive before the heartbeat.
        joins: how many times a relay process has started on this Redis.
        others: the names of the other live processes.
        rolled_back: whether Redis has lost the data of an earlier heartbeat.
    """

    lived: bool
    joins: int
    others: frozenset[str]
    rolled_back: bool = False


class Members:
    """Registers this process in Redis as one of the live processes of a relay, by heartbeats, and learns which other
    processes are alive.
    """

    def __init__(self, store: Store, process: str, *, life_s: float = LIFE_S) -> None:
        self._store: Any = store
        self._process = process
        self._life_ms = int(life_s * 1000)
        self._joins = self._until_ms = self._saved_ms = 0
        self._file_end = b""

    async def beat(self, *, joining: bool = False) -> HeartbeatResult:
        """Tell Redis that this relay process is alive, and return which other processes are alive.

        With `joining`, also increment the Redis counter of process starts.

        Raises:
            RedisError, OSError: Redis is unavailable.
        """
        arguments = (self._process, self._life_ms, int(joining), PROCESSES_CHANNEL, self._joins)
        last = self._until_ms, self._saved_ms, self._file_end
        lived, joins, living, found_ms, until_ms, is_saved = await cast(
            Awaitable[Any], self._store.eval(_BEAT, 2, PROCESSES, JOINS, *arguments, *last)
        )
        rolled_back = joins < self._joins or 0 < found_ms < self._until_ms
        self._joins = self._joins + 1 if joins < self._joins else joins
        self._until_ms = until_ms
        others = frozenset(name.decode() for name in living) - {self._process}
        if is_saved:
            self._saved_ms = until_ms
            self._file_end = b""
            if not others:
                with suppress(*STORE_ERRORS):  # the next heartbeat is then saved too
                    self._file_end = await self._store.eval(FILE_END, 1, PROCESSES)
        return HeartbeatResult(bool(lived), self._joins, others, rolled_back)

    async def joins(self) -> int:
        """Return how many times a relay process has started on this Redis.

        Raises:
            RedisError, OSError: Redis is unavailable.
        """
        return int(await self._store.get(JOINS) or 0)

    async def leave(self) -> None:
        """Remove this process from the set of live relay processes in Redis. Idempotent.

        Raises:
            RedisError, OSError: Redis is unavailable.
        """
        await self._store.zrem(PROCESSES, self._process)
