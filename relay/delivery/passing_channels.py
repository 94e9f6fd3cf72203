"""The pub/sub channels over which relay processes pass envelopes to each other.

A process listens on one channel for each shard, so that the load spreads and a shard fails alone. The slots are divided
into `STRIPES` equal ranges, and each shard is represented by the first range whose hash tag it has. Processes that see
the same slot map thus use the same stripes. A single server has only stripe 0.

A cluster is used by SPUBLISH, which sends nothing over its bus; Redis 6.2 lacks that command and gets PUBLISH. Each
process publishes to itself every second, which reveals a subscription that is silently dead or on a former primary.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from itertools import count
from typing import Any, Protocol

from redis.asyncio import Redis
from redis.exceptions import ConnectionError as StoreConnectionError
from redis.exceptions import NoPermissionError, ResponseError

from relay.delivery.passing_frames import Notice
from relay.mailboxes.base import Place
from relay.store.client import STORE_ERRORS, Store, connect_for_news, topology_of
from relay.store.keys import passing_channel, presence_field, presence_key, process_channel
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import pack
from rmb_peer.store.errors import StoreCause, reason_of, store_cause
from rmb_peer.store.routed import RoutedClient
from rmb_peer.store.slots import SLOTS, Node, slot_of

STRIPES = 96
"""Number of slot ranges, and so the most shards that carry envelopes between processes."""

PROBE_S = 1.0
"""Seconds between the publications with which a process tests its own subscription."""

SILENT_S = 3.0
"""Seconds without a reply or a publication after which a connection is replaced."""

RETRY_S = 0.25
DENIED_RETRY_S = 30.0
"""Seconds before the next attempt to subscribe after a failure, and after Redis has denied a channel or a command."""

_LOG = get_logger("relay.passing")


class Listener(Protocol):
    """The receiver of what happens on the channels."""

    def on_frame(self, stripe: int, data: bytes) -> None:
        """Process a publication of another process."""

    def on_stripes(self) -> None:
        """React to a change of `Channels.stripes`."""


class Channels:
    """This process's subscriptions, and its connections for publishing and for reading presence entries."""

    def __init__(self, store: Store, urls: Sequence[str], process: str) -> None:
        """Prepare connections to the servers of `store`, which has these URLs. None is opened before `update`."""
        self._store = store
        self._urls = urls
        self._process = process
        self._topology = topology_of(store)
        self._reads: RoutedClient | StoreClient
        if self._topology is not None:
            self._reads = RoutedClient(self._topology, answer_s_max=SILENT_S)
        else:
            self._reads = StoreClient(self._address(None), answer_s_max=SILENT_S)
        self._open: dict[int, tuple[StoreClient, str]] = {}
        """For each stripe whose subscription works: the client and the command that publish there."""
        self._tasks: dict[tuple[int, Node | None], asyncio.Task[None]] = {}
        self._denied = False

    @property
    def stripes(self) -> list[int]:
        """The stripes on which this process receives publications."""
        return sorted(self._open)

    def is_on_shard_of(self, stripe: int, twin: int) -> bool:
        """Return whether a stripe's server has the twin's keys."""
        shards = self._topology
        return shards is None or shards.owner(slot_of(_tags()[stripe])) == shards.owner(slot_of(str(twin)))

    async def update(self, listener: Listener, needed: bool) -> None:
        """Subscribe on each shard of the current slot map, or nowhere if not `needed`."""
        wanted = self._wanted() if needed else []
        await end_tasks([self._tasks.pop(key) for key in list(self._tasks) if key not in wanted])
        for key in wanted:
            if key not in self._tasks:
                self._tasks[key] = asyncio.create_task(self._keep_subscribed(listener, *key))

    async def close(self) -> None:
        """Close all connections."""
        await end_tasks(list(self._tasks.values()))
        await self._reads.close()

    def publish(self, process: str, stripe: int, data: bytes, failed: Callable[[], None]) -> "asyncio.Future[Any]":
        """Publish on one of `stripes`; return a future for Redis's reply. Call `failed` if no process has got it."""
        client, command = self._open[stripe]

        def on_reply(reply: "asyncio.Future[list[Any]]") -> None:
            if reply.cancelled() or reply.exception() or not isinstance(got := reply.result()[0], int) or not got:
                failed()

        sent = client.begin([pack((command, passing_channel(process, _tags()[stripe]), data))])
        sent.add_done_callback(on_reply)
        return sent

    async def announce(self, notice: Notice) -> None:
        """Publish a notice as the append script does. If that fails, the other process's next check finds the entry."""
        owner, place = notice
        with suppress(*STORE_ERRORS):
            await self._call(owner, ("PUBLISH", process_channel(place.process), notice.text))

    async def place_of(self, owner: Address) -> Place | None:
        """Return a session's presence entry, or `None` if it has none that can be read."""
        try:
            entry = await self._call(owner, ("HGET", presence_key(owner.twin), presence_field(owner.session)))
            process, registration, foreign = (entry or b"").decode().rsplit(":", 2)
            return Place(process, int(registration), int(foreign))
        except (*STORE_ERRORS, ValueError):
            return None

    async def _call(self, owner: Address, command: Command) -> Any:
        if isinstance(self._reads, RoutedClient):
            return await self._reads.call(presence_key(owner.twin), command)
        return await self._reads.call(command)

    def _address(self, node: Node | None) -> StoreAddress:
        """Return a server's address for publishing, which waits for no replica."""
        if self._topology is not None and node is not None:
            return replace(self._topology.address(node), replicas=0)
        assert isinstance(self._store, Redis)
        return replace(StoreAddress.of(self._store), replicas=0)

    def _wanted(self) -> list[tuple[int, Node | None]]:
        if self._topology is None:
            return [(0, None)]
        first: dict[Node, int] = {}
        for stripe, tag in enumerate(_tags()):
            if (node := self._topology.owner(slot_of(tag))) is not None:
                first.setdefault(node, stripe)
        return [(stripe, node) for node, stripe in first.items()]

    async def _keep_subscribed(self, listener: Listener, stripe: int, node: Node | None) -> None:
        while True:
            pause_s = RETRY_S
            try:
                await self._listen(listener, stripe, node)
            except NoPermissionError as error:
                pause_s = DENIED_RETRY_S
                if not self._denied:
                    text = "envelopes between relay processes go through mailboxes, which costs Redis more"
                    fix = "allow the relay's Redis user the channels relay.* and the commands of @pubsub"
                    event(_LOG, logging.WARNING, text, reason=str(error), fix=fix)
                self._denied = True
            except STORE_ERRORS as error:
                event(_LOG, logging.DEBUG, "cannot subscribe", stripe=stripe, reason=reason_of(error))
                if self._topology is not None:
                    self._topology.doubt()
            await asyncio.sleep(pause_s)

    async def _listen(self, listener: Listener, stripe: int, node: Node | None) -> None:
        """Subscribe and receive until something fails."""
        channel = passing_channel(self._process, _tags()[stripe])
        client = StoreClient(self._address(node), answer_s_max=SILENT_S)
        news: Any = connect_for_news(self._store, self._urls, node)
        subscription = news.pubsub()
        loop = asyncio.get_running_loop()
        probing: list[asyncio.Task[None]] = []
        try:
            async with asyncio.timeout(SILENT_S) as silence:
                prefix = "S" if node is not None and await _is_sharded(client, channel) else ""
                await subscription.execute_command(f"{prefix}SUBSCRIBE", channel)
                await subscription.parse_response()
                probe = (f"{prefix}PUBLISH", channel, b"")
                if not await client.call(probe):
                    raise StoreConnectionError("the subscription is on another server")
                probing.append(asyncio.create_task(_repeat(client, probe)))
                self._open[stripe] = (client, f"{prefix}PUBLISH")
                self._denied = False
                listener.on_stripes()
                while True:
                    kind, _, data = await subscription.parse_response()
                    if kind not in (b"message", b"smessage"):
                        raise StoreConnectionError("the channel has moved")
                    if data:
                        listener.on_frame(stripe, data)
                    elif not probing[0].done():
                        silence.reschedule(loop.time() + SILENT_S)
        finally:
            if self._open.pop(stripe, None) is not None:
                listener.on_stripes()
            await end_tasks(probing)
            await client.close()
            await subscription.aclose()
            await news.aclose()


async def _repeat(client: StoreClient, probe: Command) -> None:
    """Publish `probe` periodically, until that fails or reaches no subscriber."""
    with suppress(*STORE_ERRORS):
        while True:
            await asyncio.sleep(PROBE_S)
            if not await client.call(probe):
                return


async def _is_sharded(client: StoreClient, channel: str) -> bool:
    """Return whether the server has sharded pub/sub."""
    try:
        await client.call(("SPUBLISH", channel, b""))
    except ResponseError as error:
        if store_cause(error) is not StoreCause.UNKNOWN_COMMAND:
            raise
        return False
    return True


@cache
def _tags() -> tuple[str, ...]:
    """Return for each stripe the smallest number whose slot is in its range."""
    tags: dict[int, str] = {}
    numbers = map(str, count())
    while len(tags) < STRIPES:
        tag = next(numbers)
        tags.setdefault(slot_of(tag) * STRIPES // SLOTS, tag)
    return tuple(tags[stripe] for stripe in range(STRIPES))
