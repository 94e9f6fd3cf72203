"""Redis setup at relay startup: the embedded server, compatibility checks, clients, presence and outboxes."""

import asyncio
import logging
import time
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any

from redis import exceptions

from relay.delivery.redis_presence import RedisPresence
from relay.delivery.sender_epochs import SenderEpochs
from relay.delivery.sessions import Sessions
from relay.federation.outbound.outbox import Outboxes
from relay.federation.outbound.outbox_records import OutboxShare
from relay.settings.config import RelayConfig
from relay.start_failed import StartFailed
from relay.store.client import STORE_ERRORS, Store, connect, connect_for_news, routed_of, server_of, topology_of
from relay.store.keys import EARLIER, FORMAT
from rmb_peer.embedded.folder import EmbeddedServerFailed
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.data_format import NEW_KEY_FORMAT, DataUnfit, check_format
from rmb_peer.store.errors import demoted, reason_of
from rmb_peer.store.fact_reader import FactReader
from rmb_peer.store.facts import NOTHING_STATED
from rmb_peer.store.full import call_of, read_memory
from rmb_peer.store.replica_setting import split_replicas
from rmb_peer.store.server import StoreServer, check_shard_replicas
from rmb_peer.store.topology import SILENT_S, Topology
from rmb_peer.store.url import split_primary
from rmb_peer.store.watch import NoPrimaryNamed

STORE_TIMEOUT_S = 20.0
"""Seconds that the relay waits for one Redis response.

The value is an estimate. It is long because a busy disk can stall Redis's append-only file for seconds. It is half of a
client's timeout (spec rmb 5.7), so the relay still has time to report the failure to the client.
"""

FAILOVER_POLL_S = 0.25
"""Seconds between attempts to reach a primary at startup, while it is offline and can be replaced."""

_NO_PRIMARY = (exceptions.ConnectionError, exceptions.TimeoutError, exceptions.ClusterDownError, *demoted())
_LOG = get_logger("store")


class RedisSetup:
    """Factory for the relay's Redis clients. Failures are raised as `StartFailed`."""

    def __init__(self, config: RelayConfig) -> None:
        """Create the factory. Its clients are for a single Redis server, unless `check` later detects a cluster."""
        self._config = config
        self._can_fail_over = False
        self._reported = ""
        self._embedded: EmbeddedValkey | None = None
        self.cluster = False
        self.topology: Topology | None = None
        """A cluster's servers and slots. All clients share those of the oldest open client."""

    @property
    def flag(self) -> str:
        """The command-line flag that selects the Redis server, for error messages."""
        return "--redis-cluster" if self._config.redis_cluster else "--redis"

    def failure(self, error: BaseException) -> StartFailed:
        """Return the error with which a failed Redis call ends the start."""
        return StartFailed(f"cannot use the Redis given by {self.flag}: {reason_of(error)}")

    async def start_embedded(self, stack: AsyncExitStack, tasks: asyncio.TaskGroup) -> str:
        """Start the embedded Valkey server and return its URL."""
        try:
            folder = self._config.data_folder
            bytes_max = self._config.redis_bytes_max
            valkey = await EmbeddedValkey.start(folder, fsync=self._config.redis_fsync, memory_bytes_max=bytes_max)
        except (EmbeddedServerFailed, OSError) as error:
            raise StartFailed(f"cannot start the embedded Redis: {error}") from None
        stack.push_async_callback(valkey.stop)
        tasks.create_task(valkey.keep_running())
        self._embedded = valkey
        return valkey.url

    def disk_state(self) -> int:
        """Return the `DiskState` of the embedded server, or 0 if none was started."""
        return 0 if self._embedded is None else self._embedded.disk_state()

    async def check(self, url: str) -> None:
        """Wait until Redis is ready, check its version and data format, and detect whether it is a cluster."""
        try:
            server = await self._server(url)
        except ValueError as error:
            raise StartFailed(f"{self.flag} is not a valid Redis URL: {error}") from None
        except STORE_ERRORS as error:
            raise self.failure(error) from None
        if server.too_old is not None:
            raise StartFailed(f"cannot use the Redis given by {self.flag}: {server.too_old}")
        self.cluster = bool(self._config.redis_cluster) or server.is_cluster
        async with AsyncExitStack() as stack:
            try:
                await check_format(self.connect(stack, url), FORMAT, "Redis", newest=NEW_KEY_FORMAT)
                if (shards := self.topology) is not None:
                    await check_shard_replicas([shards.address(node) for node in await shards.primaries()], SILENT_S)
            except DataUnfit as error:
                raise StartFailed(str(error)) from None
            except STORE_ERRORS as error:
                raise self.failure(error) from None

    async def _server(self, url: str) -> StoreServer:
        """Return the server's properties. With Sentinels or replicas, wait while the primary is offline."""
        primary = split_primary(url)[1]
        self._can_fail_over |= split_replicas(url)[1] > 0 or (primary is not None and bool(primary.name))
        while True:
            try:
                server = await server_of(self._config.redis_cluster or (url,), STORE_TIMEOUT_S)
            except STORE_ERRORS as error:
                if not await self.pause_for_failover(error):
                    raise
            else:
                self._can_fail_over |= server.is_cluster if server.is_replica else server.replicas > 0
                return server

    async def pause_for_failover(self, failure: BaseException | None) -> bool:
        """If a failover can end the cause of a failure at startup, log it, pause and return true."""
        while failure is not None and not isinstance(failure, exceptions.RedisError):
            failure = failure.__cause__ or failure.__context__
        is_lasting = isinstance(failure, NoPrimaryNamed | exceptions.AuthenticationError)
        if not self._can_fail_over or is_lasting or not isinstance(failure, _NO_PRIMARY):
            return False
        if (reason := reason_of(failure)) != self._reported:
            self._reported = reason
            event(_LOG, logging.WARNING, "Redis has no primary, waiting for a failover", reason=reason)
        await asyncio.sleep(FAILOVER_POLL_S)
        return True

    def connect(
        self, stack: AsyncExitStack, url: str, *, once: bool = False, timeout_s: float | None = STORE_TIMEOUT_S
    ) -> Store:
        """Create a Redis client that is closed with `stack`. With `once`, it does not retry failed commands."""
        urls = self._config.redis_cluster or (url,)
        shared = None if self.topology is None or self.topology.closed else self.topology
        try:
            client = connect(urls, cluster=self.cluster, timeout_s=timeout_s, once=once, topology=shared)
        except ValueError as error:
            raise StartFailed(f"{self.flag} is not a valid Redis URL: {error}") from None
        stack.push_async_callback(client.aclose)
        self.topology = topology_of(client)
        return client

    async def maxmemory(self, store: Any) -> int:
        """Return the memory limit of a single Redis server; 0 for none, or if it is unknown.

        For a cluster, return the stated limit, unless its servers report their own. These need not fill evenly.
        """
        stated = self._config.stated_memory
        with suppress(*STORE_ERRORS):
            if not self.cluster:
                return (await read_memory(store.execute_command, stated=stated) or (0, 0))[0]
            if stated.limit_bytes and (routed := routed_of(store)) is not None:
                first, *_ = await routed.topology.primaries()
                facts = await FactReader(NOTHING_STATED).read(call_of(routed.client(first)))
                return stated.limit_bytes if facts.limit_bytes is None else 0
        return 0

    async def open_presence(
        self,
        stack: AsyncExitStack,
        tasks: asyncio.TaskGroup,
        url: str,
        process: str,
        sessions: Sessions,
        epochs: SenderEpochs,
    ) -> RedisPresence:
        """Start the directory of the sessions of all processes; it is closed with `stack`."""
        store = self.connect(stack, url)
        news = partial(connect_for_news, store, self._config.redis_cluster or (url,))
        presence = RedisPresence(store, news, sessions, epochs, process=process, timing=self._config.presence)
        try:
            await presence.start()
        except STORE_ERRORS as error:
            raise self.failure(error) from None
        stack.push_async_callback(presence.close)
        tasks.create_task(presence.run())
        return presence

    def open_outboxes(self, stack: AsyncExitStack, tasks: asyncio.TaskGroup, url: str, process: str) -> Outboxes:
        """Start the queues of envelopes for other relays; they are closed with `stack`."""
        config = self._config
        client = self.connect(stack, url, once=True)
        outboxes = Outboxes(
            client,
            process=process,
            entries_max=config.federation.entries_max,
            bytes_max=config.federation.bytes_max,
            share=OutboxShare.of(config.federation, config.retention.sender_share),
            put_s_max=config.store_patience_s,
            news=partial(connect_for_news, client, config.redis_cluster or (url,)) if self.cluster else None,
        )
        stack.push_async_callback(outboxes.close)
        tasks.create_task(outboxes.run())
        return outboxes


async def read_earlier_ms(store: Any) -> int:
    """Return a cutoff in Unix milliseconds: envelopes stored before it are not dropped for lacking a signature.

    They may come from a release that did not check signatures. The cutoff is read from the Redis key `EARLIER`, which
    is set to the current time if absent. If that write fails, the next start retries it.
    """
    now_ms = time.time_ns() // 1_000_000
    with suppress(*STORE_ERRORS):
        seconds, microseconds = await store.time()  # the clock of the stream ids that it is compared with
        now_ms = seconds * 1000 + microseconds // 1000
    with suppress(*STORE_ERRORS):
        if (stored := await store.get(EARLIER)) is not None and stored.isdigit():
            return int(stored)
        await store.set(EARLIER, now_ms, nx=True)
    return now_ms
