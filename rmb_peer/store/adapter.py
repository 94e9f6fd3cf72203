"""redis-py's command methods and reply formats, on this package's own connections."""

import asyncio
import math
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, TypeVar
from weakref import WeakSet

from redis import exceptions
from redis.asyncio import ConnectionPool, Redis
from redis.asyncio.client import Pipeline
from redis.client import NEVER_DECODE
from redis.commands.core import AsyncScript

from rmb_peer.store.address import Command
from rmb_peer.store.client import StoreClient
from rmb_peer.store.errors import demoted, name_script_calls
from rmb_peer.store.pool import ClientPool
from rmb_peer.store.subscription import Subscription

_NEEDS_NEW_CONNECTION = (exceptions.ConnectionError, exceptions.TimeoutError, *demoted())

T = TypeVar("T")


class RedisAdapter(Redis):
    """A redis-py client that sends its commands through a `ClientPool` or a `StoreClient`. It does not support WATCH.

    Attributes:
        store: the transport.
    """

    def __init__(
        self, settings: ConnectionPool, store: ClientPool | StoreClient, retry_s: Sequence[float] = ()
    ) -> None:
        """Create the client, which connects on first use.

        Args:
            settings: the parsed URL, for RESP 2. This pool never connects.
            store: the transport, which `aclose` closes.
            retry_s: the longest delay before each retry of a command whose connection has failed.
        """
        super().__init__(connection_pool=settings)
        self.store = store
        self._retry_s = retry_s
        self._subscriptions: WeakSet[Subscription] = WeakSet()
        self._closed = False

    async def execute_command(self, *words: Any, **options: Any) -> Any:
        command = command_of(words)
        return parsed(self.response_callbacks, words, await self.retried(lambda: self.store.call(command)), options)

    def pipeline(self, transaction: bool = True, shard_hint: str | None = None) -> Pipeline:
        return _Pipeline(self, transaction)

    def register_script(self, script: Any) -> Any:
        return _Script(self, script)

    def pubsub(self, **_: Any) -> Any:
        answer_s_max = self.connection_pool.connection_kwargs["socket_timeout"] or math.inf
        subscription = Subscription(self.store.address, answer_s_max, is_closed=self._closed)
        self._subscriptions.add(subscription)
        return subscription

    async def aclose(self, close_connection_pool: bool | None = None) -> None:
        """Close the client permanently. Pending commands, subscriptions and all later calls fail."""
        self._closed = True
        await asyncio.shield(asyncio.gather(self.store.close(), *(one.close() for one in self._subscriptions)))

    async def retried(self, send: Callable[[], Awaitable[T]]) -> T:
        """Return the result of `send`, which is retried after a failed connection or a failover."""
        for delay_s in self._retry_s:
            try:
                return await send()
            except _NEEDS_NEW_CONNECTION:
                await asyncio.sleep(delay_s * random.random())  # noqa: S311
        return await send()


class _Pipeline(Pipeline):
    def __init__(self, redis: RedisAdapter, transaction: bool) -> None:
        super().__init__(redis.connection_pool, redis.response_callbacks, transaction, None)
        self._redis = redis

    async def execute(self, raise_on_error: bool = True) -> list[Any]:
        stack, self.command_stack = self.command_stack, []
        if not stack:
            return []
        replies = await self._redis.retried(lambda: self._send([command_of(words) for words, _ in stack]))
        if raise_on_error:
            self.raise_first_error(stack, replies)
        return [
            reply if isinstance(reply, Exception) else parsed(self.response_callbacks, words, reply, options)
            for (words, options), reply in zip(stack, replies, strict=True)
        ]

    async def _send(self, commands: list[Command]) -> list[Any]:
        replies = await self._redis.store.call_each(
            [("MULTI",), *commands, ("EXEC",)] if self.is_transaction else commands
        )
        for reply in replies:  # a transaction is aborted by any error but those in the reply to EXEC
            if isinstance(reply, Exception if self.is_transaction else _NEEDS_NEW_CONNECTION):
                raise reply
        return replies[-1] if self.is_transaction else replies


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


def command_of(words: Sequence[Any]) -> Command:
    """Convert the arguments of redis-py's `execute_command`, whose first one can be several words."""
    return (*words[0].split(), *(bytes(word) if isinstance(word, bytearray) else word for word in words[1:]))


def parsed(callbacks: Mapping[Any, Any], words: Sequence[Any], reply: Any, options: Mapping[str, Any]) -> Any:
    """Convert a reply to redis-py's format. `words` and `options` are the arguments of its `execute_command`."""
    if (parse := callbacks.get(words[0])) is None:
        return reply
    return parse(reply, **{name: value for name, value in options.items() if name not in ("keys", NEVER_DECODE)})
