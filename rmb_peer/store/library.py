"""Factories for the redis-py clients used by the gateway and the relay."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cache
from typing import Any, Self, TypeVar

import redis as synchronous
from redis import exceptions
from redis.asyncio import BlockingConnectionPool, Redis
from redis.asyncio.connection import AbstractConnection
from redis.asyncio.retry import Retry
from redis.backoff import FullJitterBackoff, NoBackoff
from redis.commands.core import AsyncScript
from redis.retry import Retry as SynchronousRetry

from rmb_peer.runtime.concurrency.tasks import TaskSet
from rmb_peer.store import demotion
from rmb_peer.store.address import CONNECT_S_MAX, SILENT_S, StoreAddress
from rmb_peer.store.errors import cannot_save, demoted, name_command, name_script_calls, unwrapped
from rmb_peer.store.exceptions import away
from rmb_peer.store.named_authority import trust_named_authority
from rmb_peer.store.refusal import BlockingRefusal, Refusal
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

_CLOSED = "the client was closed"

T = TypeVar("T")


REPEAT_S_FIRST = 0.01
REPEAT_S_MAX = 1.0
"""The base and the cap, in seconds, of the exponential backoff before a failed Redis command is retried."""


class _RetryPolicy(Retry):
    """A redis-py retry policy with a fixed number of retries, which also reconnects after a Redis failover.

    If the server has become a replica, the failing connection and the pool's idle connections are closed; see
    `demotion`.
    """

    __eq__ = object.__eq__  # redis-py's compares only the settings
    __hash__ = object.__hash__

    def __init__(self, repeats: int) -> None:
        backoff = FullJitterBackoff(base=REPEAT_S_FIRST, cap=REPEAT_S_MAX)
        super().__init__(backoff, repeats, (exceptions.ConnectionError, exceptions.TimeoutError, *demoted()))
        self.pool: Any = None
        self.server = ""
        self._leaving: TaskSet[asyncio.Task[None]] = TaskSet()

    def leave(self) -> None:
        """Close the pool's idle connections in the background, because their Redis server has become a replica."""
        self._leaving.keep(asyncio.create_task(self.pool.disconnect(inuse_connections=False)))

    def __deepcopy__(self, memo: object) -> Self:
        """Return `self` instead of a copy, so that all of a client's Redis connections share this retry policy."""
        return self

    async def call_with_retry(self, do: Callable[[], Awaitable[T]], *arguments: Any, **options: Any) -> T:
        async def once() -> T:
            try:
                return await do()
            except exceptions.ResponseError as error:
                failure = unwrapped(error)
                if isinstance(failure, demoted()):
                    demotion.leave(self.server)
                raise failure from None

        demotion.connected(self, self.server)
        return await super().call_with_retry(once, *arguments, **options)


class _Connection(Refusal):
    """A mixin for redis-py connections that prevents reconnecting after the client is closed.

    It also re-raises asyncio task cancellations that redis-py has swallowed.

    Attributes:
        retired: the client is closed. Without this flag, an in-flight or retried command would reconnect.
    """

    retired = False

    async def _connect(self) -> None:
        if not self.retired:
            await super()._connect()  # type: ignore[safe-super, no-untyped-call]
        if self.retired:
            await self.disconnect(nowait=True)
            raise exceptions.ConnectionError(_CLOSED)

    async def send_packed_command(self, *arguments: Any, **options: Any) -> None:
        """Send a command, and raise any cancellation that redis-py swallowed.

        With a timeout, redis-py writes through `asyncio.wait_for`, which on Python 3.11 loses a cancellation that
        arrives as the write completes (CPython issue 86296). `Task.cancelling` still counts it.
        """
        task = asyncio.current_task()
        before = task.cancelling() if task else 0
        try:
            await super().send_packed_command(*arguments, **options)
        finally:
            if task and task.cancelling() > before:
                await self.disconnect(nowait=True)  # otherwise the next command would get this reply
                raise asyncio.CancelledError


@cache
def _guarded(kind: type[AbstractConnection]) -> type[_Connection]:
    return type(kind.__name__, (_Connection, kind), {})


@cache
def _blocking(kind: type) -> type:
    return type(kind.__name__, (BlockingRefusal, kind), {})


@cache
def _with_handshake_hook(kind: Any) -> Any:
    """Give a connection class of redis-py 5, asyncio or blocking, the method that our mixins override."""
    if hasattr(kind, "on_connect_check_health"):
        return kind
    methods: dict[str, Any] = {
        "on_connect": lambda self: self.on_connect_check_health(),
        "on_connect_check_health": lambda self, check_health=True: kind.on_connect(self),
    }
    return type(kind.__name__, (kind,), methods)


class _Pool(BlockingConnectionPool):
    """A connection pool that cannot reconnect once it is closed."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._made: list[_Connection] = []
        self._retired = False

    def make_connection(self) -> _Connection:
        kind: type = self.connection_class
        connection = _guarded(kind)(**self.connection_kwargs)
        connection.retired = self._retired
        self._made.append(connection)
        return connection

    async def get_connection(self, *arguments: Any, **options: Any) -> Any:
        connection = await super().get_connection(*arguments, **options)  # type: ignore[no-untyped-call]
        if self._retired:  # during the handshake
            await self.release(connection)
            raise exceptions.ConnectionError(_CLOSED)
        return connection

    async def release(self, connection: AbstractConnection) -> None:
        if connection in self._in_use_connections:  # a single connection is released by both `aclose` and its command
            await super().release(connection)

    async def retire(self, closing: Awaitable[None]) -> None:
        """Close the Redis connection pool permanently: forbid reconnects, await `closing`, then disconnect everything.

        `closing` is redis-py's own close call. The connections are disconnected even if that call fails or is
        cancelled.
        """
        self._retired = True
        for connection in self._made:
            connection.retired = True
        try:
            with suppress(exceptions.TimeoutError):  # a stall of this process is no reason to fail a shutdown
                await closing
        finally:
            for connection in self._made:
                await connection.disconnect(nowait=True)


class _Script(AsyncScript):
    """A registered script that also runs if the server flushes it again right after it was loaded."""

    async def __call__(self, keys: Any = None, args: Any = None, client: Any = None) -> Any:
        keys = tuple(keys or ())
        args = tuple(args or ())
        try:
            return await super().__call__(keys, args, client)
        except exceptions.NoScriptError:
            redis: Any = client or self.registered_client
            return await redis.eval(self.script, len(keys), *keys, *args)
        except exceptions.ResponseError as error:
            name_script_calls(error, self.script)
            raise


class _Client(Redis):
    """A redis-py client whose `aclose` closes its pool permanently."""

    connection_pool: _Pool

    def register_script(self, script: Any) -> Any:
        return _Script(self, script)

    async def execute_command(self, *words: Any, **options: Any) -> Any:
        try:
            return await super().execute_command(*words, **options)  # type: ignore[no-untyped-call]
        except exceptions.ResponseError as error:
            name_command(error, words[0])
            if words[0] == "EVAL":
                name_script_calls(error, words[1])
            raise

    async def aclose(self, close_connection_pool: bool | None = None) -> None:
        await self.connection_pool.retire(super().aclose(close_connection_pool=True))


class _BlockingClient(synchronous.Redis):
    """A blocking redis-py client whose errors name their command."""

    def execute_command(self, *words: Any, **options: Any) -> Any:
        try:
            return super().execute_command(*words, **options)  # type: ignore[no-untyped-call]
        except exceptions.ResponseError as error:
            name_command(error, words[0])
            raise


def open_redis(url: str, *, single_connection_client: bool = False, repeats: int = 0, **options: Any) -> Redis:
    """Create an asyncio redis-py client that connects lazily. Commands wait if all pooled connections are in use.

    There is no reply timeout, because of blocking commands: wrap calls in `asyncio.timeout`. Closing is permanent, and
    also ends commands in flight.

    Args:
        url: any form that `normal_url` accepts.
        single_connection_client: whether all commands use one connection.
        repeats: how often to retry a command after a connection failure. It may already have taken effect.
        options: pool and connection options. URL parameters take precedence.

    Raises:
        ValueError: `url` is not a valid Redis URL; the message does not quote it.
    """
    from rmb_peer.store.confirmed_library import confirmed
    from rmb_peer.store.watched import watched

    replicas = split_replicas(url)[1]
    url, primary = split_primary(url)
    url = split_replicas(url)[0]
    retry_policy = _RetryPolicy(repeats)
    defaults = {
        "max_connections": CONNECTIONS_MAX,
        "timeout": FREE_S_MAX,
        "socket_connect_timeout": _connect_s_max(primary),
        "socket_timeout": None,
        **_OWN_VERSION,
        **tls_options(url),
    }
    retry_policy.pool = _Pool.from_url(url, retry=retry_policy, **defaults | options)
    _check(retry_policy.pool)
    trust_named_authority(retry_policy.pool)
    retry_policy.pool.connection_class = _with_handshake_hook(retry_policy.pool.connection_class)
    if primary is not None:
        retry_policy.pool.connection_class = watched(retry_policy.pool.connection_class, primary)
    redis = _Client(connection_pool=retry_policy.pool, single_connection_client=single_connection_client)
    retry_policy.server = StoreAddress.of(redis).name
    retry_policy.pool.connection_class = confirmed(retry_policy.pool.connection_class, replicas, retry_policy.server)
    return redis


def resolved_addresses(redis: Redis) -> set[str]:
    """Return the IP addresses to which the host name in a client's URL has led its open connections."""
    pool: Any = redis.connection_pool
    primary = getattr(pool.connection_class, "primary", None)
    if primary is None or primary.name:  # a Unix socket, or Sentinels
        return set()
    peers = [one._writer.get_extra_info("peername") for one in pool._made if one.is_connected]
    return {peer[0] for peer in peers if peer}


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
        retry=SynchronousRetry(NoBackoff(), 0),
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
