"""Calls the scripts that are needed for every batch.

A single server is reached by our own pipelined connection, which costs a fraction of the library's client; a cluster by
the library's client, which knows the slots. Neither repeats a call that may have been carried out: that is left to the
caller.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from redis.asyncio import Redis

from relay.store.client import Store
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX
from rmb_peer.store.script import KeyedScript


class ScriptCalls(Protocol):
    """Scripts on one store. Any number of callers at once."""

    async def run(
        self, script: KeyedScript, keys: Sequence[str], arguments: Sequence[str | bytes | int], *, large: bool = False
    ) -> Any:
        """Run a script, and load it first where the store does not know it.

        Args:
            script: which one.
            keys: KEYS; on a cluster they share a slot.
            arguments: ARGV.
            large: whether an argument may be so large that it should not be copied (`wire.LARGE_BYTES`).

        Raises:
            RedisError, RedisClusterException, OSError: see `client.STORE_ERRORS`.
        """
        ...

    async def close(self) -> None:
        """Release what was opened for the calls; calls that are in flight fail."""
        ...


class ServerCalls(ScriptCalls):
    """Calls to a single server."""

    def __init__(self, redis: Redis) -> None:
        """Nothing is connected yet.

        Args:
            redis: has the address of the server, the login and the longest wait; it is not used for calls.
        """
        answer_s_max = redis.connection_pool.connection_kwargs.get("socket_timeout") or ANSWER_S_MAX
        self._client = StoreClient(StoreAddress.of(redis), answer_s_max=answer_s_max)

    async def run(
        self, script: KeyedScript, keys: Sequence[str], arguments: Sequence[str | bytes | int], *, large: bool = False
    ) -> Any:
        return await self._client.run_packed(script.packed(tuple(keys), tuple(arguments), large), script.load)

    async def close(self) -> None:
        await self._client.close()


class LibraryCalls(ScriptCalls):
    """Calls to a cluster, by the library's client."""

    def __init__(self, store: Store) -> None:
        """Set up; the client is not owned."""
        self._store: Any = store  # the types of both clients' commands differ without need
        self._scripts: dict[KeyedScript, Callable[..., Any]] = {}

    async def run(
        self, script: KeyedScript, keys: Sequence[str], arguments: Sequence[str | bytes | int], *, large: bool = False
    ) -> Any:
        run = self._scripts.get(script)
        if run is None:
            self._scripts[script] = run = self._store.register_script(script.source)
        return await run(keys=keys, args=arguments)

    async def close(self) -> None:
        """Nothing to release: the client is not owned."""


def script_calls(store: Store) -> ScriptCalls:
    """The way to run scripts on a store.

    Args:
        store: a client of it, which must not repeat calls by itself.
    """
    return ServerCalls(store) if isinstance(store, Redis) else LibraryCalls(store)
