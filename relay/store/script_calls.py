"""Runs the relay's most frequent Lua scripts on Redis: those called for every batch of envelopes.

They share one pipelined connection for each server, which is much cheaper than a pool with redis-py's interface. A
call that may have run is never retried; that is left to the caller.
"""

from collections.abc import Sequence
from functools import cache
from typing import Any, Protocol

from redis.asyncio import Redis

from relay.store.client import Store
from relay.store.cluster import Cluster
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX
from rmb_peer.store.routed import RoutedClient
from rmb_peer.store.script import KeyedScript
from rmb_peer.store.slots import slot_of


class ScriptCalls(Protocol):
    """Interface for running Lua scripts on Redis. Calls may be concurrent."""

    async def run(
        self, script: KeyedScript, keys: Sequence[str], arguments: Sequence[str | bytes | int], *, large: bool = False
    ) -> Any:
        """Run a script and return its reply, loading the script first if Redis does not have it.

        Args:
            script: the script.
            keys: KEYS; on a cluster they must share a slot.
            arguments: ARGV.
            large: whether an argument may be too large to copy (`wire.LARGE_BYTES`).

        Raises:
            RedisError, RedisClusterException, OSError: see `client.STORE_ERRORS`.
        """
        ...

    async def close(self) -> None:
        """Close the connections opened for script calls; in-flight calls fail."""
        ...


class ServerCalls(ScriptCalls):
    """Runs Lua scripts on a single Redis server (not a cluster), over a dedicated pipelined connection."""

    def __init__(self, redis: Redis) -> None:
        """Prepare a separate connection for running Lua scripts; it is opened on first use.

        Its address, credentials and timeout are copied from the client `redis`.
        """
        answer_s_max = redis.connection_pool.connection_kwargs.get("socket_timeout") or ANSWER_S_MAX
        self._client = StoreClient(StoreAddress.of(redis), answer_s_max=answer_s_max)

    async def run(
        self, script: KeyedScript, keys: Sequence[str], arguments: Sequence[str | bytes | int], *, large: bool = False
    ) -> Any:
        return await self._client.run_packed(script.packed(tuple(keys), tuple(arguments), large), script.load)

    async def close(self) -> None:
        await self._client.close()


class RoutedCalls(ScriptCalls):
    """Runs Lua scripts on a Redis cluster, over a dedicated pipelined connection to each primary.

    While a slot moves by SETSLOT, a script that deletes a key and then touches it again fails halfway. So a script with
    several keys declares one more, which never exists: the server then rejects the whole call until the slot has moved.
    """

    def __init__(self, cluster: Cluster) -> None:
        """Prepare separate connections to the servers of `cluster`; they are opened on first use."""
        self._client = RoutedClient(cluster.routed.topology, answer_s_max=cluster.timeout_s)

    async def run(
        self, script: KeyedScript, keys: Sequence[str], arguments: Sequence[str | bytes | int], *, large: bool = False
    ) -> Any:
        if len(keys) > 1:
            script = _without_last_key(script)
            keys = (*keys, f"{keys[0]}:absent")
        packed = script.packed(tuple(keys), tuple(arguments), large)
        return await self._client.run_packed(slot_of(keys[0]), packed, script.load)

    async def close(self) -> None:
        await self._client.close()


@cache
def _without_last_key(script: KeyedScript) -> KeyedScript:
    return KeyedScript(f"KEYS[#KEYS] = nil {script.source}")


def script_calls(store: Store) -> ScriptCalls:
    """Return an object that runs Lua scripts on the Redis server or cluster of the client `store`.

    That client must have automatic retries disabled.
    """
    return ServerCalls(store) if isinstance(store, Redis) else RoutedCalls(store)
