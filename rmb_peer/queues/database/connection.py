"""Connection to a gateway's Redis server, with checks that the server is ready and suitable."""

import asyncio
import logging
from collections.abc import Awaitable
from typing import Any, cast

from redis import exceptions
from redis.asyncio import Redis

from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.advice import NOT_PERSISTENT, PERSISTENCE_ADVICE
from rmb_peer.store.connection import ANSWER_S_MAX
from rmb_peer.store.errors import Refused, StoreCause, cannot_save, is_refusal, reason_of, store_cause
from rmb_peer.store.fence import Fence
from rmb_peer.store.library import open_redis
from rmb_peer.store.server import IN_CLUSTER_MODE, ask_server, when_confirmed
from rmb_peer.store.url import public_url

CONNECTIONS_MAX = 8
"""Maximum number of pooled connections of the Redis client that `connect` returns."""

_LOG = get_logger("queues")


async def connect(
    url: str, client_name: str | None = None, fence: Fence | None = None, *, must_save: bool = True
) -> Redis:
    """Connect to Redis, wait for its data and replicas, check that a gateway can use it, and return the client.

    Args:
        url: see `normal_url`.
        client_name: the connections' name in CLIENT LIST, if the server allows names.
        fence: the fence to put the client behind.
        must_save: whether to wait while the server cannot write to its disk.

    Raises:
        ConnectionError: the server does not respond, or is not Redis.
        OtherError: the server is unsuitable for a gateway.
        ValueError: the URL is invalid.
    """
    redis = open_redis(url, max_connections=CONNECTIONS_MAX, client_name=client_name)
    if fence is not None:
        fence.apply(redis)
    try:
        unfit = await _why_unfit(redis, must_save)
        if unfit is None:
            return redis
    except (exceptions.ResponseError, exceptions.AuthenticationError) as error:
        unfit = reason_of(error)
        if isinstance(error, exceptions.ResponseError) and client_name is not None and fence is None:
            await redis.aclose()
            return await connect(url, must_save=must_save)  # the server may reject only the client name
    except (exceptions.RedisError, TimeoutError) as error:
        await redis.aclose()
        if is_refusal(str(error)):
            raise Refused(f"cannot use Redis at {public_url(url)}: {reason_of(error)}") from None
        silent = store_cause(error) is StoreCause.SILENT
        raise ConnectionError("it does not respond" if silent else str(error)) from None
    await redis.aclose()
    raise OtherError(f"cannot use Redis at {public_url(url)}: {unfit}")


async def _why_unfit(redis: Redis, must_save: bool) -> str | None:
    server = await ask_server(redis, ANSWER_S_MAX, must_save=must_save)
    if server.unfit_for_gateway is not None:
        return server.unfit_for_gateway
    if server.lacks_persistence:
        event(_LOG, logging.WARNING, f"Redis {NOT_PERSISTENT}", advice=PERSISTENCE_ADVICE)
    if server.eviction is not None:
        event(_LOG, logging.WARNING, f"Redis {server.eviction}")
    return await when_confirmed(lambda: _hidden_cluster(redis))


async def _hidden_cluster(redis: Redis) -> str | None:
    async with asyncio.timeout(ANSWER_S_MAX):
        try:
            await cast(Awaitable[Any], redis.ping())  # connect now: `instance_guard` compares connection ids
        except exceptions.ResponseError as error:
            if not (isinstance(error, exceptions.NoPermissionError) or cannot_save(error)):
                raise
        try:  # a proxy may hide cluster mode, but not that one script cannot use keys of two slots
            await redis.eval("return 0", 2, "rmb:status", "rmb:format")
        except exceptions.ResponseError as error:
            if isinstance(error, exceptions.ClusterCrossSlotError):
                return IN_CLUSTER_MODE
    return None
