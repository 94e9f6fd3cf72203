"""The relay's client for a Redis cluster: redis-py's methods and reply formats, on top of a `RoutedClient`.

redis-py's own cluster transport is never used. It shares its connection limit among all servers, and asks any of them
for the slot map or a script. One server that hangs would delay every command.
"""

import asyncio
import random
import secrets
from collections.abc import Sequence
from itertools import groupby
from typing import Any, Self
from weakref import WeakKeyDictionary

from redis import exceptions
from redis.asyncio import Redis
from redis.asyncio.cluster import ClusterNode, RedisCluster
from redis.commands.core import AsyncCoreCommands

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.concurrency.tasks import TaskSet
from rmb_peer.store.adapter import command_of, parsed
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.connection import ANSWER_S_MAX, pack
from rmb_peer.store.library import REPEAT_S_FIRST, REPEAT_S_MAX
from rmb_peer.store.routed import RoutedClient
from rmb_peer.store.slots import Node, slot_of
from rmb_peer.store.topology import Topology

_ONE_KEY = frozenset(
    """GET SET INCR INCRBY EXPIRE PEXPIRE TTL PTTL TYPE LRANGE LREM LLEN
    HGET HMGET HGETALL HSET HSETNX HDEL HEXISTS HKEYS HLEN HINCRBY HSCAN SADD SREM SMEMBERS SISMEMBER SSCAN
    ZADD ZREM ZSCORE ZCARD ZCOUNT ZRANGE ZRANGEBYSCORE XADD XDEL XLEN XRANGE XREVRANGE XTRIM""".split()  # noqa: SIM905
)
"""Commands whose first argument is their only key. One that is missing here costs an extra round trip."""

_ALL_KEYS = frozenset(("DEL", "UNLINK", "EXISTS"))
_ANY_SERVER = frozenset(("TIME", "PUBLISH", "PING", "INFO"))


class Cluster(RedisCluster):
    """A redis-py cluster client in which a command with a key waits only for the server of that key.

    Attributes:
        routed: the transport.
        timeout_s: the timeout for one reply.
    """

    # The cluster's versions of these need redis-py's slot map, and redis-py 5 lacks `publish`.
    delete: Any = AsyncCoreCommands.delete
    exists: Any = AsyncCoreCommands.exists
    unlink: Any = AsyncCoreCommands.unlink
    publish: Any = AsyncCoreCommands.publish

    def __init__(
        self,
        seeds: Sequence[StoreAddress],
        topology: Topology | None,
        timeout_s: float | None,
        repeats: int,
        **login: Any,
    ) -> None:
        """Create the client, which connects on first use.

        Args:
            seeds: some servers of the cluster.
            topology: another client's view of the cluster, to share it; that client must be closed last.
            timeout_s: the timeout for one reply.
            repeats: how often to retry a command after a connection failure. It may already have taken effect.
            login: redis-py's options for credentials.
        """
        super().__init__(startup_nodes=[ClusterNode(str(seed.host), seed.port) for seed in seeds], protocol=2, **login)
        self.timeout_s = timeout_s or ANSWER_S_MAX
        self.routed = RoutedClient(topology or Topology(seeds), answer_s_max=self.timeout_s)
        self._owns_topology = topology is None
        self._repeats = repeats
        self._loads: dict[str, Command] = {}
        self._subscribers: WeakKeyDictionary[Redis, Node] = WeakKeyDictionary()
        self._leaving: TaskSet[asyncio.Task[None]] = TaskSet()
        self.routed.topology.on_unavailable.append(self._close_subscribers)

    async def initialize(self, *_: Any, **__: Any) -> Self:
        """Do nothing, so that redis-py never connects."""
        return self

    def register_script(self, script: Any) -> Any:
        registered: Any = super().register_script(script)
        self._loads[registered.sha] = ("SCRIPT", "LOAD", script)
        return registered

    def pipeline(self, transaction: Any = None, shard_hint: Any = None) -> Any:
        if transaction:
            raise ValueError("a transaction cannot be routed: use a script")
        return _Pipeline(self)  # type: ignore[abstract]

    async def execute_command(self, *args: Any, **kwargs: Any) -> Any:
        name = args[0]
        slot = _slot_of_command(args)
        if slot is not None:
            reply = await self._send(slot, args)
        elif name in _ANY_SERVER:
            reply = await self._send_to_any(args)
        elif name in _ALL_KEYS:
            slots = groupby(sorted(args[1:], key=slot_of), slot_of)
            reply = sum(await asyncio.gather(*(self._send(slot, (name, *keys)) for slot, keys in slots)))
        else:
            reply = await self._send_unlisted(command_of(args))
        return parsed(self.response_callbacks, args, reply, kwargs)

    async def aclose(self) -> None:
        await self.routed.close()
        if self._owns_topology:
            await self.routed.topology.close()
        await asyncio.gather(*self._leaving)

    def close_when_unavailable(self, subscriber: Redis, node: Node) -> None:
        """Close a pub/sub client when its server fails. A server that hangs would just leave it silent."""
        self._subscribers[subscriber] = node

    def _close_subscribers(self, node: Node) -> None:
        for subscriber in [client for client, server in self._subscribers.items() if server == node]:
            del self._subscribers[subscriber]
            self._leaving.keep(asyncio.create_task(subscriber.aclose()))

    async def _send(self, slot: int, command: Command) -> Any:
        packed = pack(command)
        load = self._loads.get(str(command[1])) if command[0] == "EVALSHA" else None
        backoff = Backoff(REPEAT_S_FIRST, REPEAT_S_MAX, random.random)
        for _ in range(self._repeats):
            try:
                return await self.routed.run_packed(slot, packed, load)
            except exceptions.ConnectionError:
                await asyncio.sleep(backoff.next_s())
        return await self.routed.run_packed(slot, packed, load)

    async def _send_unlisted(self, command: Command) -> Any:
        """Send a command to the primary of its first key, which a server finds."""
        keys = await self._send_to_any(("COMMAND", "GETKEYS", *command))
        return await (self._send(slot_of(keys[0]), command) if keys else self._send_to_any(command))

    async def _send_to_any(self, command: Command) -> Any:
        """Send a command to an available primary. PING goes to all primaries, and succeeds with the first reply."""
        primaries = await self.routed.topology.primaries()
        if command[0] != "PING":
            return await self.routed.client(secrets.choice(self.routed.topology.available() or primaries)).call(command)
        pings = [asyncio.ensure_future(self.routed.client(node).call(command)) for node in primaries]
        try:
            for ping in asyncio.as_completed(pings):
                try:
                    return await ping
                except exceptions.RedisError as error:
                    failure = error
            raise failure
        finally:
            for ping in pings:
                if not ping.cancel() and not ping.cancelled():
                    ping.exception()  # or asyncio would log it


class _Pipeline(AsyncCoreCommands):
    """Collects commands. Those of one slot run in order, and different slots run concurrently."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._commands: list[tuple[Command, dict[str, Any]]] = []

    def execute_command(self, *args: Any, **options: Any) -> Self:
        self._commands.append((args, options))
        return self

    async def execute(self, raise_on_error: bool = True) -> list[Any]:
        """Run the commands and return their replies. Without `raise_on_error`, errors are returned like replies."""
        commands, self._commands = self._commands, []
        replies: list[Any] = [None] * len(commands)
        slots: dict[int | None, list[int]] = {}
        for index, (command, _) in enumerate(commands):
            slots.setdefault(_slot_of_command(command), []).append(index)

        async def run(indices: list[int]) -> None:
            for index in indices:
                command, options = commands[index]
                try:
                    replies[index] = await self._cluster.execute_command(*command, **options)
                except exceptions.RedisError as error:
                    if raise_on_error:
                        raise
                    replies[index] = error

        await asyncio.gather(*map(run, slots.values()))
        return replies


def _slot_of_command(command: Sequence[Any]) -> int | None:
    """Return the slot of a command's keys; `None` if it has none, if they differ, or if the command is not listed."""
    name = command[0]
    if name in _ONE_KEY or (name in _ALL_KEYS and len(set(map(slot_of, command[1:]))) == 1):
        return slot_of(command[1])
    return slot_of(command[3]) if name in ("EVAL", "EVALSHA") and int(command[2]) else None
