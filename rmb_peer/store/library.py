"""Factories for clients with redis-py's interface."""

import math
from dataclasses import replace
from functools import cache
from typing import Any

import redis as synchronous
from redis import exceptions
from redis.asyncio import BlockingConnectionPool, Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from rmb_peer.store.adapter import RedisAdapter
from rmb_peer.store.address import CONNECT_S_MAX, SILENT_S, StoreAddress
from rmb_peer.store.errors import cannot_save, name_command
from rmb_peer.store.exceptions import away
from rmb_peer.store.named_authority import trust_named_authority
from rmb_peer.store.pool import ClientPool
from rmb_peer.store.refusal import BlockingRefusal
from rmb_peer.store.replica_setting import split_replicas
from rmb_peer.store.url import FORMS, Primary, split_primary, tls_options

CONNECTIONS_MAX = 50
"""Size of a client's connection pool. A command waits for a free connection."""

FREE_S_MAX = 30.0
"""Timeout for getting a free connection from the pool."""

AWAY = away()
"""The exceptions raised when Redis is unreachable or rejects a command."""

_OWN_VERSION: dict[str, Any] = {}
"""The option that spares redis-py a search of the installed packages for its own version."""
if hasattr(synchronous, "DriverInfo"):
    _OWN_VERSION["driver_info"] = synchronous.DriverInfo(lib_version=synchronous.__version__)

REPEAT_S_FIRST = 0.01
REPEAT_S_MAX = 1.0
"""The base and the cap, in seconds, of the exponential backoff before a failed Redis command is retried."""


@cache
def _blocking(kind: type) -> type:
    return type(kind.__name__, (BlockingRefusal, kind), {})


@cache
def _with_handshake_hook(kind: Any) -> Any:
    """Give a connection class of redis-py 5 the method that our mixins override."""
    if hasattr(kind, "on_connect_check_health"):
        return kind
    methods: dict[str, Any] = {
        "on_connect": lambda self: self.on_connect_check_health(),
        "on_connect_check_health": lambda self, check_health=True: kind.on_connect(self),
    }
    return type(kind.__name__, (kind,), methods)


class _BlockingClient(synchronous.Redis):
    """A blocking redis-py client whose errors name their command."""

    def execute_command(self, *words: Any, **options: Any) -> Any:
        try:
            return super().execute_command(*words, **options)  # type: ignore[no-untyped-call]
        except exceptions.ResponseError as error:
            name_command(error, words[0])
            raise


def open_redis(url: str, *, repeats: int = 0, **options: Any) -> RedisAdapter:
    """Create an asyncio client that connects lazily. Commands wait if all pooled connections are in use.

    There is no reply timeout, because of blocking commands: wrap calls in `asyncio.timeout`. Closing is permanent, and
    also ends commands in flight.

    Args:
        url: any form that `normal_url` accepts.
        repeats: how often to retry a command after a connection failure. It may already have taken effect.
        options: redis-py's options for timeouts, the pool's size and the client name. URL parameters take precedence.

    Raises:
        ValueError: `url` is not a valid Redis URL; the message does not quote it.
    """
    replicas = split_replicas(url)[1]
    url, primary = split_primary(url)
    url = split_replicas(url)[0]
    defaults = {
        "max_connections": CONNECTIONS_MAX,
        "timeout": FREE_S_MAX,
        "socket_connect_timeout": _connect_s_max(primary),
        "socket_timeout": None,
        **_OWN_VERSION,
        **tls_options(url),
    }
    settings: Any = BlockingConnectionPool.from_url(url, **defaults | options)
    _check(settings)
    trust_named_authority(settings)
    settings.connection_kwargs["protocol"] = 2
    pool = ClientPool(
        replace(StoreAddress.of_pool(settings), primary=primary, replicas=replicas),
        answer_s_max=settings.connection_kwargs["socket_timeout"] or math.inf,
        size=settings.max_connections,
        free_s_max=settings.timeout,
    )
    return RedisAdapter(settings, pool, [min(REPEAT_S_FIRST * 2 ** (n + 1), REPEAT_S_MAX) for n in range(repeats)])


def resolved_addresses(redis: Redis) -> set[str]:
    """Return the IP addresses to which the host name in a client's URL has led its open connections."""
    if not isinstance(redis, RedisAdapter) or (primary := redis.store.address.primary) is None or primary.name:
        return set()  # a Unix socket, or Sentinels
    return redis.store.peers


def open_synchronous_redis(url: str, *, answer_s_max: float) -> "synchronous.Redis":
    """Create a blocking redis-py client with a reply timeout and no retries, for short-lived commands.

    It does not wait for replicas, so that inspection and repair work while they are missing; see `replica_problem`.

    Raises:
        ValueError: `url` is not a valid Redis URL.
    """
    url, primary = split_primary(url)
    redis = _BlockingClient.from_url(
        split_replicas(url)[0],
        socket_connect_timeout=_connect_s_max(primary),
        socket_timeout=answer_s_max,
        retry=Retry(NoBackoff(), 0),
        **_OWN_VERSION,
        **tls_options(url),
    )
    _check(redis.connection_pool)
    trust_named_authority(redis.connection_pool)
    redis.connection_pool.connection_class = _with_handshake_hook(redis.connection_pool.connection_class)
    if primary is not None and primary.name:
        from rmb_peer.store.watched import watched

        redis.connection_pool.connection_class = watched(redis.connection_pool.connection_class, primary)
    redis.connection_pool.connection_class = _blocking(redis.connection_pool.connection_class)
    return redis


def responds(url: str, answer_s_max: float = SILENT_S) -> bool:
    """Return whether the server at `url` responds to PING. This blocks."""
    try:
        with open_synchronous_redis(url, answer_s_max=answer_s_max) as redis:
            return bool(redis.ping())
    except (*AWAY, ValueError) as error:
        return cannot_save(error)


def knows_slots(url: str) -> bool:
    """Return whether the server at `url` knows any slots of a cluster; a removed one does not. This blocks."""
    try:
        with open_synchronous_redis(url, answer_s_max=SILENT_S) as redis:
            return bool(redis.execute_command("CLUSTER", "SLOTS"))
    except (*AWAY, exceptions.RedisError, ValueError):
        return False


def _connect_s_max(primary: Primary | None) -> float:
    """Return the connect timeout. With Sentinels it is shorter, because the next attempt may reach a new primary."""
    return SILENT_S if primary is not None and primary.name else CONNECT_S_MAX


def _check(pool: Any) -> None:
    """Raise `ValueError` if the Redis URL of the connection pool has an unknown parameter.

    redis-py would report that only at the first command.
    """
    try:
        pool.connection_class(**pool.connection_kwargs)  # does not connect
    except (TypeError, UnboundLocalError, exceptions.RedisError):  # redis-py 6.2 fails on an unknown `protocol`
        raise ValueError(f"it has an unknown parameter; expected {FORMS}") from None
