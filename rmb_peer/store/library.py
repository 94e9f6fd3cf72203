"""Clients of redis-py, as every part of both programs opens them."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import cache
from typing import Any, Self, TypeVar

import redis as synchronous
from redis import exceptions
from redis.asyncio import BlockingConnectionPool, Redis
from redis.asyncio.connection import AbstractConnection
from redis.asyncio.retry import Retry
from redis.backoff import ExponentialWithJitterBackoff, NoBackoff
from redis.retry import Retry as SynchronousRetry

from rmb_peer.store import demotion
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.errors import DEMOTED, unwrapped
from rmb_peer.store.url import FORMS, normal_url

CONNECT_S_MAX = 5.0
"""Longest wait for a connection; the store should be near."""

CONNECTIONS_MAX = 50
"""Connections of one client. A command waits until one of them is free."""

FREE_S_MAX = 30.0
"""Longest wait for that."""

AWAY = (exceptions.RedisError, OSError, TimeoutError)
"""The errors of a store that is away or refuses."""

_CLOSED = "the client was closed"

T = TypeVar("T")


REPEAT_S_FIRST, REPEAT_S_MAX = 0.01, 1.0
"""Pauses before a command is repeated."""


class _Attempts(Retry):
    """Sends each command once, or as often as the caller allows.

    When the server has become a replica, the connection is closed, and every other one that is idle; see `demotion`.
    """

    __eq__ = object.__eq__  # the library's compares settings only
    __hash__ = object.__hash__

    def __init__(self, repeats: int) -> None:
        pauses = ExponentialWithJitterBackoff(base=REPEAT_S_FIRST, cap=REPEAT_S_MAX)
        super().__init__(pauses, repeats, (exceptions.ConnectionError, exceptions.TimeoutError, *DEMOTED))
        self.pool: Any = None
        self.server = ""
        self._leaving: set[asyncio.Task[None]] = set()

    def leave(self) -> None:
        """Close the connections that are idle."""
        task = asyncio.create_task(self.pool.disconnect(inuse_connections=False))
        self._leaving.add(task)
        task.add_done_callback(self._leaving.discard)

    def __deepcopy__(self, memo: object) -> Self:
        """All connections share it."""
        return self

    async def call_with_retry(self, do: Callable[[], Awaitable[T]], *arguments: Any, **options: Any) -> T:
        async def once() -> T:
            try:
                return await do()
            except exceptions.ResponseError as error:
                failure = unwrapped(error)
                if isinstance(failure, DEMOTED):
                    demotion.leave(self.server)
                raise failure from None

        demotion.connected(self, self.server)
        return await super().call_with_retry(once, *arguments, **options)


class _Connection(AbstractConnection):
    """Stands in front of the library's connections of any kind.

    Attributes:
        retired: its client was closed. A command that is under way, or repeated, would connect again behind that.
    """

    retired = False

    async def _connect(self) -> None:
        if not self.retired:
            await super()._connect()  # type: ignore[safe-super, no-untyped-call]
        if self.retired:
            await self.disconnect(nowait=True)
            raise exceptions.ConnectionError(_CLOSED)

    async def send_packed_command(self, *arguments: Any, **options: Any) -> None:
        """With a time limit the library writes through `asyncio.wait_for`, which on Python 3.11 swallows a cancellation
        that comes as the write ends (CPython issue 86296). The task still counts it."""
        task = asyncio.current_task()
        before = task.cancelling() if task else 0
        try:
            await super().send_packed_command(*arguments, **options)
        finally:
            if task and task.cancelling() > before:
                await self.disconnect(nowait=True)  # the next command would get this one's answer
                raise asyncio.CancelledError


@cache
def _guarded(kind: type[AbstractConnection]) -> type[_Connection]:
    return type(kind.__name__, (_Connection, kind), {})


class _Pool(BlockingConnectionPool):
    """A pool that stays closed."""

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
        if connection in self._in_use_connections:  # a client's only one comes back from `aclose` and from its command
            await super().release(connection)

    async def retire(self, closing: Awaitable[None]) -> None:
        """Leave nothing open, however the library's own `closing` ends: it works in tasks, which can be cancelled."""
        self._retired = True
        for connection in self._made:
            connection.retired = True
        try:
            await closing
        finally:
            for connection in self._made:
                await connection.disconnect(nowait=True)


class _Client(Redis):
    """A client that owns its pool."""

    connection_pool: _Pool

    async def aclose(self, close_connection_pool: bool | None = None) -> None:
        await self.connection_pool.retire(super().aclose(close_connection_pool=True))


def open_redis(url: str, *, single_connection_client: bool = False, repeats: int = 0, **options: Any) -> Redis:
    """A client; nothing is connected yet. When all its connections are in use, commands wait for one.

    Answers have no time limit, because blocking commands take their time: put `asyncio.timeout` around calls.
    Closing is final, also for commands that are under way.

    Args:
        url: any form that `normal_url` knows.
        single_connection_client: whether all commands use one connection.
        repeats: how often a command is sent again when its connection fails. It may have taken effect.
        options: of the pool and its connections. The parameters of the URL come first.

    Raises:
        ValueError: `url` is no URL of a store; the text repeats no part of it.
    """
    attempts = _Attempts(repeats)
    defaults = {
        "max_connections": CONNECTIONS_MAX,
        "timeout": FREE_S_MAX,
        "socket_connect_timeout": CONNECT_S_MAX,
        "socket_timeout": None,
    }
    attempts.pool = _Pool.from_url(normal_url(url), retry=attempts, **defaults | options)
    _check(attempts.pool)
    redis = _Client(connection_pool=attempts.pool, single_connection_client=single_connection_client)
    attempts.server = StoreAddress.of(redis).name
    return redis


def open_synchronous_redis(url: str, *, answer_s_max: float) -> "synchronous.Redis":
    """As `open_redis`, for commands that look at a store and end.

    Raises:
        ValueError: as `open_redis`.
    """
    redis = synchronous.Redis.from_url(
        normal_url(url),
        socket_connect_timeout=CONNECT_S_MAX,
        socket_timeout=answer_s_max,
        retry=SynchronousRetry(NoBackoff(), 0),
    )
    _check(redis.connection_pool)
    return redis


def _check(pool: Any) -> None:
    """Find parameters that the library does not know: it would complain at the first command only."""
    try:
        pool.connection_class(**pool.connection_kwargs)  # only a description: nothing connects here
    except (TypeError, UnboundLocalError, exceptions.RedisError):  # redis-py 6.2 stumbles over an unknown `protocol`
        raise ValueError(f"it has a parameter that is not known; expected {FORMS}") from None
