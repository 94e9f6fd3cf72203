"""Startup checks of a Redis server: readiness, version, cluster mode and eviction policy."""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from redis import exceptions
from redis.asyncio import Redis

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.service_manager import extend_start
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.advice import eviction_problem
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, pack
from rmb_peer.store.errors import StoreCause, cannot_save, store_cause
from rmb_peer.store.facts import Safety, ServerFacts
from rmb_peer.store.info import fields_of, info_of
from rmb_peer.store.replicas import TooFewReplicas, setup_warnings, shard_warning
from rmb_peer.store.url import SENTINEL_FORM
from rmb_peer.store.watch import note_replicas

VERSION_MIN = (6, 2)
"""Oldest supported Redis version: the first with BLMOVE and exclusive stream ranges."""

RETRY_S_FIRST = 0.1
RETRY_S_MAX = 2.0
"""Range of the retry delay while the server loads its data, which can take minutes."""

IN_CLUSTER_MODE = "it is in cluster mode, where a gateway cannot work: use a Redis or Valkey without it"


T = TypeVar("T")

_NOT_READY = "Redis is not ready, waiting for it"
_TRANSIENT = (exceptions.BusyLoadingError, exceptions.MasterDownError, TooFewReplicas)
_PROBES = [pack(command) for command in (("PING",), ("HELLO", 2), ("INFO",))]
_LOG = get_logger("store")


@dataclass(frozen=True, slots=True)
class StoreServer:
    """The properties of a Redis server, as far as the user's permissions reveal them.

    Attributes:
        version: such as `7.2.4`; empty if unknown.
        is_cluster: whether cluster mode is enabled, even with one node.
        eviction: a warning if the server may evict keys; see `eviction_problem`.
        replicas: how many replicas are connected to it.
        is_replica: whether it is itself a replica.
        lacks_persistence: whether it reports that it has no append-only file.
    """

    version: str = ""
    is_cluster: bool = False
    eviction: str | None = None
    replicas: int = 0
    is_replica: bool = False
    lacks_persistence: bool = False

    @property
    def unfit_for_gateway(self) -> str | None:
        """Why no gateway can use the server, if so."""
        return IN_CLUSTER_MODE if self.is_cluster else self.too_old

    @property
    def too_old(self) -> str | None:
        """An error message if the server's version is too old; `None` if it is supported or unknown."""
        numbers = self.version.split(".")[:2]
        if not all(map(str.isdecimal, numbers)) or tuple(map(int, numbers)) >= VERSION_MIN:
            return None
        return f"it is Redis {self.version}, which lacks commands that are needed: use Redis 6.2 or later, or Valkey"


async def ask_server(redis: Redis, answer_s_max: float = ANSWER_S_MAX, *, must_save: bool = True) -> StoreServer:
    """Wait until the server of a redis-py client and its required replicas are ready, and return its properties.

    Log a warning if a failover can lose confirmed writes. For a cluster, `check_shard_replicas` does that.
    Without `must_save`, a server that cannot write to its disk counts as ready.
    """
    address = StoreAddress.of(redis)
    server = await _probe(replace(address, replicas=0), answer_s_max, must_save=must_save)
    if address.replicas and not (
        server.is_replica or server.is_cluster
    ):  # a seed may have no slots, and so no replicas
        server = await _probe(address, answer_s_max)
    if not server.is_cluster:
        for warning in setup_warnings(server.replicas, address.replicas, address.primary):
            event(_LOG, logging.WARNING, f"Redis {warning}")
    return server


def blocking_server(redis: Any) -> StoreServer:
    """Return the version and mode of a blocking client's server, as far as it allows INFO. This does not wait."""
    try:
        info = redis.info()
    except exceptions.ResponseError as error:
        return StoreServer(is_cluster=store_cause(error) is StoreCause.CLUSTER_MODE)  # a cluster rejects SELECT
    return StoreServer(str(info.get("redis_version") or ""), bool(info.get("cluster_enabled")))


async def check_shard_replicas(primaries: Sequence[StoreAddress], timeout_s: float) -> None:
    """Log one warning if any primary waits for too few of its replicas. Unavailable primaries are skipped."""

    async def replicas_of(address: StoreAddress) -> int:
        try:
            async with asyncio.timeout(timeout_s):
                return (await _probe(replace(address, replicas=0), timeout_s)).replicas
        except (exceptions.RedisError, TimeoutError):
            return 0

    most = max(await asyncio.gather(*map(replicas_of, primaries)))
    if (warning := shard_warning(most, primaries[0].replicas)) is not None:
        event(_LOG, logging.WARNING, f"a shard of Redis {warning}")


async def _probe(address: StoreAddress, answer_s_max: float, *, must_save: bool = True) -> StoreServer:
    client = StoreClient(address, answer_s_max=answer_s_max)
    try:
        return await server_when_ready(client, must_save=must_save)
    finally:
        await client.close()


async def server_when_ready(client: StoreClient, *, must_save: bool = True) -> StoreServer:
    """Return a server's properties. While it is loading its data or `must_save` and cannot, log that and wait.

    Raises:
        exceptions.RedisError: the server does not respond, authentication fails, or it is a Sentinel.
    """
    backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
    waits = False
    while True:
        try:
            ready, hello, info = await client.answers_of(_PROBES)
            is_tolerated = isinstance(ready, exceptions.NoPermissionError) or (not must_save and cannot_save(ready))
            if is_tolerated or not isinstance(ready, exceptions.RedisError):
                if isinstance(info, bytes) and info_of(info).get("connected_slaves", "0") != "0":
                    note_replicas(client.address.primary)
                return _server_of(hello, info)
            raise ready
        except exceptions.RedisError as error:
            if not isinstance(error, _TRANSIENT) and not cannot_save(error):
                raise
            if isinstance(error, exceptions.BusyLoadingError):
                extend_start()
            if not waits:
                event(_LOG, logging.WARNING, _NOT_READY, reason=str(error))
                waits = True
        await asyncio.sleep(backoff.next_s())


async def when_confirmed(check: Callable[[], Awaitable[T]]) -> T:
    """Return the result of a startup check. While too few replicas confirm, log a warning and repeat the check."""
    backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
    waits = False
    while True:
        try:
            return await check()
        except TooFewReplicas as error:
            if not waits:
                event(_LOG, logging.WARNING, _NOT_READY, reason=str(error))
                waits = True
        await asyncio.sleep(backoff.next_s())


def _server_of(hello: Any, info: Any) -> StoreServer:
    """Build a Redis server's properties, such as its version, from its replies to the commands HELLO and INFO.

    Either reply may be unavailable: hosted servers often deny INFO, and Redis before 6 has no HELLO.
    """
    fields = info_of(info) if isinstance(info, bytes) else {}
    greeting = fields_of(hello) if isinstance(hello, list) else {}
    if greeting.get(b"mode") == b"sentinel":
        raise exceptions.ResponseError(f"it is a Sentinel: use {SENTINEL_FORM}")
    version = greeting.get(b"version") or fields.get("redis_version", "").encode()
    return StoreServer(
        version=version.decode(errors="replace") if isinstance(version, bytes) else "",
        is_cluster=greeting.get(b"mode") == b"cluster" or fields.get("cluster_enabled") == "1",
        eviction=eviction_problem(fields),
        replicas=int(replicas) if (replicas := fields.get("connected_slaves", "")).isdecimal() else 0,
        is_replica=greeting.get(b"role") == b"replica",
        lacks_persistence=ServerFacts(fields).persistence is Safety.UNSAFE,
    )
