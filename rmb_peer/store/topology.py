"""Keeps the slot map of a Redis or Valkey cluster current, and knows which primaries are unavailable.

One task for each primary sends it a PING every second. While one fails or is silent, the map is read from the other
servers. So a frozen primary, which sends no redirection, is left soon after its replica has been promoted. With
`?replicas=N`, a PING also fails if too few replicas confirm it.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Sequence
from dataclasses import replace

from redis import exceptions

from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks, is_set_within
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.errors import reason_of
from rmb_peer.store.replicas import CONFIRM_S
from rmb_peer.store.slots import SLOTS, Node, SlotMap, node_name

PING_EVERY_S = 1.0

SILENT_S = 2.0
"""Seconds without a response after which a primary counts as unavailable. Calls in flight keep their own timeout."""

READ_GAP_S = 0.25
"""Minimum seconds between two reads of the slot map, and the time after which a read also tries the next server."""

READ_S_MAX = 10.0
"""Seconds that one server may take to return the slot map."""

READ_EVERY_S = 60.0
"""Seconds between reads of the slot map while nothing fails. They find servers that no call was redirected to."""

_LOG = get_logger("store")


class Topology:
    """The servers and slots of one cluster. It starts on first use; `close` ends it.

    Attributes:
        on_unavailable: callbacks for a primary that failed a PING.
        closed: whether `close` was called.
        on_replaced: callbacks for a server that is unavailable and no longer a primary.
    """

    def __init__(self, seeds: Sequence[StoreAddress]) -> None:
        """Take the addresses of some servers. The login, TLS and other settings of the first apply to all servers."""
        self.on_unavailable: list[Callable[[Node], None]] = []
        self.on_replaced: list[Callable[[Node], None]] = []
        self._template = seeds[0]
        self._seeds = [(seed.host or "", seed.port) for seed in seeds]
        self._map = SlotMap([None] * SLOTS)
        self._failures: dict[Node, str] = {}
        self._pings: dict[Node, asyncio.Task[None]] = {}
        self._tasks: TaskSet[asyncio.Task[None]] = TaskSet()
        self._stale = asyncio.Event()
        self._changed = asyncio.Event()
        self._next_read: asyncio.Future[exceptions.RedisError | None] | None = None
        self.closed = False

    def address(self, node: Node) -> StoreAddress:
        """Return the address of one server."""
        return replace(self._template, host=node[0], port=node[1], primary=None)

    def owner(self, slot: int) -> Node | None:
        """Return a slot's primary as last known, without I/O."""
        return self._map.owners[slot]

    async def primary_of(self, slot: int) -> Node:
        """Return a slot's primary, reading the map if it is unknown.

        Raises:
            exceptions.RedisError: no server responds, or none has the slot.
        """
        if self._map.owners[slot] is None:
            await self.refresh()
        if (node := self._map.owners[slot]) is None:
            raise exceptions.ClusterDownError(f"no server has slot {slot}")
        return node

    async def primaries(self) -> tuple[Node, ...]:
        """Return all primaries, sorted. Raises as `refresh` does."""
        if not self._map.primaries:
            await self.refresh()
        return self._map.primaries

    async def servers(self) -> tuple[Node, ...]:
        """Return all primaries and their working replicas, as last known. Raises as `refresh` does."""
        return (*await self.primaries(), *self._map.replicas)

    def available(self) -> list[Node]:
        """Return the known primaries that responded to their last PING."""
        return [node for node in self._map.primaries if node not in self._failures]

    def is_available(self, slot: int) -> bool:
        """Return false if the slot's primary failed its last PING."""
        return self._map.owners[slot] not in self._failures

    async def until_available(self, slot: int) -> None:
        """Wait until the slot's primary responds again or has been replaced."""
        while not self.is_available(slot) and not self.closed:
            await self._changed.wait()

    def unavailable(self) -> list[str]:
        """Return the shards whose primary failed its last PING, each as its lowest range of slots."""
        failed = [node for node in self._map.primaries if node in self._failures]
        return [self._map.first_range(node) for node in sorted(failed, key=self._map.owners.index)]

    def moved(self, slot: int, node: Node) -> None:
        """Record a MOVED redirection, and read the map soon, because slots rarely move alone."""
        self._map.move(slot, node)
        self._stale.set()

    def doubt(self) -> None:
        """Read the map soon, because a call has failed."""
        self._stale.set()

    async def refresh(self) -> None:
        """Wait for the next read of the map.

        Raises:
            exceptions.RedisError: no server responds.
        """
        if self.closed:
            raise exceptions.ConnectionError("the client was closed")
        if not self._tasks:
            self._tasks.add(asyncio.create_task(self._keep_current()))
        if self._next_read is None:
            self._next_read = asyncio.get_running_loop().create_future()
        self._stale.set()
        if (error := await asyncio.shield(self._next_read)) is not None:
            raise exceptions.ConnectionError(f"cannot read the cluster's slots: {reason_of(error)}") from error

    async def close(self) -> None:
        """Stop for good, and close the connections."""
        self.closed = True
        self._wake_callers()
        await end_tasks(self._tasks)
        self._finish_read(exceptions.ConnectionError("the client was closed"))

    def _wake_callers(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    def _finish_read(self, error: exceptions.RedisError | None) -> None:
        waiting, self._next_read = self._next_read, None
        if waiting is not None:
            waiting.set_result(error)

    async def _keep_current(self) -> None:
        while True:
            await is_set_within(self._stale, PING_EVERY_S / 2 if self._failures else READ_EVERY_S)
            self._stale.clear()
            try:
                self._map = await self._read()
            except exceptions.RedisError as error:
                self._finish_read(error)
            else:
                self._finish_read(None)
                self._follow_map()
            await asyncio.sleep(READ_GAP_S)

    async def _read(self) -> SlotMap:
        """Return the map of the first server that responds. Unavailable servers are tried last."""
        known = [*self._map.primaries, *self._map.replicas]
        random.shuffle(known)
        nodes = sorted(dict.fromkeys([*known, *self._seeds]), key=self._failures.__contains__)
        reads: set[asyncio.Task[SlotMap | exceptions.RedisError]] = set()
        failure = exceptions.RedisError()
        try:
            while nodes or reads:
                if nodes:
                    reads.add(asyncio.create_task(self._read_from(nodes.pop(0))))
                done, reads = await asyncio.wait(reads, timeout=READ_GAP_S, return_when=asyncio.FIRST_COMPLETED)
                for result in (read.result() for read in done):
                    if isinstance(result, SlotMap):
                        return result
                    failure = result
        finally:
            await end_tasks(reads)
        raise failure

    async def _read_from(self, node: Node) -> SlotMap | exceptions.RedisError:
        client = StoreClient(replace(self.address(node), replicas=0), answer_s_max=READ_S_MAX)
        try:
            found = SlotMap.parse(await client.call(("CLUSTER", "SLOTS")), node[0])
        except exceptions.RedisError as error:
            return error
        finally:
            await client.close()
        return found if found.primaries else exceptions.RedisError(f"{node_name(node)} knows no slots")

    def _follow_map(self) -> None:
        """Ping the current primaries, and leave former ones that are unavailable."""
        for node in self._map.primaries:
            if node not in self._pings:
                self._pings[node] = self._tasks.keep(asyncio.create_task(self._watch(node)))
        for node in [node for node in self._failures if node not in self._map.primaries]:
            del self._failures[node]
            self._wake_callers()
            self._pings.pop(node).cancel()
            event(_LOG, logging.WARNING, "an unavailable shard has a new primary", former=node_name(node))
            for callback in list(self.on_replaced):
                callback(node)

    async def _watch(self, node: Node) -> None:
        """Ping a server while it is a primary, and once more: it may have been replaced because it just froze."""
        timeout_s = SILENT_S + (CONFIRM_S / 2 if self._template.replicas else 0)
        client = StoreClient(self.address(node), answer_s_max=timeout_s)
        try:
            while True:
                was_primary = node in self._map.primaries
                try:
                    async with asyncio.timeout(timeout_s):
                        await client.call(("PING",))
                except (exceptions.RedisError, TimeoutError) as error:
                    self._fail(node, reason_of(error))
                else:
                    if self._failures.pop(node, None) is not None:
                        event(_LOG, logging.INFO, "a shard is available again", shard=node_name(node))
                        self._wake_callers()
                    if not was_primary and node not in self._map.primaries:
                        del self._pings[node]
                        return
                await asyncio.sleep(PING_EVERY_S)
        finally:
            await client.close()

    def _fail(self, node: Node, reason: str) -> None:
        if node not in self._failures and node in self._map.primaries:
            slots = self._map.first_range(node)
            event(_LOG, logging.ERROR, "a shard is unavailable", shard=node_name(node), slots=slots, reason=reason)
        self._failures[node] = reason
        self._stale.set()
        for callback in list(self.on_unavailable):
            callback(node)
