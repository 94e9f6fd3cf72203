"""A client for a Redis or Valkey cluster: one pipelined `StoreClient` for each primary.

A call waits only for the server of its own slot. It is sent again only after a reply that means "not executed": MOVED,
ASK, TRYAGAIN or CLUSTERDOWN. A call that is sent again can be overtaken, so a caller that needs order has one call per
slot in flight.
"""

import asyncio
import random
from typing import Any

from redis import exceptions

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.concurrency.tasks import TaskSet
from rmb_peer.store.address import Command
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, Packed, pack
from rmb_peer.store.errors import name_script_calls
from rmb_peer.store.script import with_source
from rmb_peer.store.slots import UNKNOWN_HOST, Node, slot_of
from rmb_peer.store.topology import Topology

PAUSE_S_FIRST = 0.01
PAUSE_S_MAX = 0.25
"""Range of the delay before a call is sent again while its slot moves or the cluster is down."""

UNAVAILABLE_S_MAX = 5.0
"""Seconds that a call waits, unsent, for an unavailable shard. Thousands of callers would otherwise keep retrying."""

_NOT_EXECUTED = (exceptions.AskError, exceptions.TryAgainError, exceptions.ClusterDownError)  # MOVED is an AskError
_ASKING = pack(("ASKING",))


class RoutedClient:
    """Sends each command to the primary that has its key. Several clients can share one `Topology`.

    Attributes:
        topology: the cluster's servers and slots; the caller closes it.
    """

    def __init__(self, topology: Topology, *, answer_s_max: float = ANSWER_S_MAX) -> None:
        """Create the client. `answer_s_max` limits the wait for one reply, and for a slot that moves."""
        self.topology = topology
        self._answer_s_max = answer_s_max
        self._clients: dict[Node, StoreClient] = {}
        self._closing: TaskSet[asyncio.Task[None]] = TaskSet()
        self._closed = False
        topology.on_replaced.append(self._drop)

    def client(self, node: Node) -> StoreClient:
        """Return the client of one server, for commands without a key, such as SCAN. Do not keep or close it.

        Raises:
            exceptions.ConnectionError: this client is closed.
        """
        client = self._clients.get(node)
        if client is None:
            if self._closed:
                raise exceptions.ConnectionError("the client was closed")
            client = self._clients[node] = StoreClient(self.topology.address(node), answer_s_max=self._answer_s_max)
        return client

    async def call(self, key: str | bytes, command: Command, large: bool = False) -> Any:
        """Send a command to the primary of `key`. The result and errors are those of `StoreClient.call`."""
        return await self.run_packed(slot_of(key), pack(command, large))

    async def run_packed(self, slot: int, packed: Packed, load: Command | None = None) -> Any:
        """Send an encoded command to the primary of a slot, and return its reply.

        Args:
            slot: the slot of the command's keys.
            packed: the command.
            load: for EVALSHA, the command that loads the script if that server lacks it.

        Raises:
            exceptions.RedisError: as in `StoreClient.call`.
        """
        topology = self.topology
        loop = asyncio.get_running_loop()
        give_up_at = loop.time() + self._answer_s_max
        backoff: Backoff | None = None
        importing: Node | None = None
        redirected = False
        while True:
            if importing is None and not topology.is_available(slot):
                await self._wait_for_shard(slot)
            node = importing or topology.owner(slot) or await topology.primary_of(slot)
            try:
                return await self._send(self.client(node), packed, load, importing is not None)
            except _NOT_EXECUTED as error:
                if loop.time() >= give_up_at:
                    raise
                importing = self._follow(error, slot, node)
                if isinstance(error, exceptions.AskError) and not redirected:
                    redirected = True
                    continue
            except (exceptions.ConnectionError, exceptions.TimeoutError, exceptions.ReadOnlyError):
                topology.doubt()
                raise
            except exceptions.ResponseError as error:
                if load is not None:
                    name_script_calls(error, load[-1])
                raise
            backoff = backoff or Backoff(PAUSE_S_FIRST, PAUSE_S_MAX, random.random)
            await asyncio.sleep(backoff.next_s())

    async def close(self) -> None:
        """Close the client permanently. Pending commands and all later calls fail."""
        if not self._closed:
            self._closed = True
            self.topology.on_replaced.remove(self._drop)
        for node in list(self._clients):
            self._drop(node)
        await asyncio.gather(*self._closing)

    async def _wait_for_shard(self, slot: int) -> None:
        try:
            async with asyncio.timeout(min(UNAVAILABLE_S_MAX, self._answer_s_max)):
                await self.topology.until_available(slot)
        except TimeoutError:
            raise exceptions.ConnectionError(f"the shard of slot {slot} is unavailable") from None

    def _follow(self, error: exceptions.RedisError, slot: int, node: Node) -> Node | None:
        """Learn from a reply of `node` that means "not executed". After ASK, return the server to try once."""
        if isinstance(error, exceptions.AskError):
            if error.host == UNKNOWN_HOST:
                self.topology.doubt()
                return None
            target = (error.host or node[0], error.port)
            if not isinstance(error, exceptions.MovedError):
                return target
            self.topology.moved(slot, target)
        elif isinstance(error, exceptions.ClusterDownError):
            self.topology.doubt()
        return None

    async def _send(self, client: StoreClient, packed: Packed, load: Command | None, importing: bool) -> Any:
        was_loaded = False
        while True:
            try:
                reply = (await client.answers_of([_ASKING, packed] if importing else [packed]))[-1]
                if isinstance(reply, exceptions.RedisError):
                    raise reply
                return reply
            except exceptions.NoScriptError:
                if load is None:
                    raise
            if was_loaded:  # and flushed again
                packed = with_source(packed, load)
                load = None
            else:
                await client.call(load)
                was_loaded = True

    def _drop(self, node: Node) -> None:
        """Close the connection to a server, so that its pending calls fail at once."""
        if (client := self._clients.pop(node, None)) is not None:
            self._closing.keep(asyncio.create_task(client.close()))
