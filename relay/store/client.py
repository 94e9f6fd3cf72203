"""Redis clients for a single server or a cluster, with retry and grouping helpers.

On a cluster, a Lua script may touch the keys of only one hash slot. All keys of a twin share a slot (see `keys`), so
`by_group` splits work by twin. On a single server, work is not split.
"""

import asyncio
import logging
import random
import secrets
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Any, TypeVar
from urllib.parse import unquote, urlsplit
from weakref import WeakKeyDictionary

from redis.asyncio import Redis
from redis.exceptions import (
    AskError,
    ClusterDownError,
    RedisClusterException,
    RedisError,
    ResponseError,
    TryAgainError,
)

from relay.store.cluster import Cluster
from relay.store.settings import CLUSTER_SCHEMES
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.logs import event
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.errors import demoted
from rmb_peer.store.library import knows_slots, open_redis
from rmb_peer.store.routed import RoutedClient
from rmb_peer.store.server import StoreServer, ask_server
from rmb_peer.store.slots import Node, slot_of
from rmb_peer.store.topology import SILENT_S, Topology
from rmb_peer.store.url import normal_url

Store = Redis | Cluster


STORE_ERRORS = (RedisError, RedisClusterException, OSError)
"""All exception types that a Redis call can raise."""

_TRANSIENT_ERRORS = (ClusterDownError, TryAgainError, AskError, RedisClusterException, *demoted())
"""The temporary errors that Redis returns during a cluster reconfiguration or a failover.

A retry on a new connection may reach the new primary.
"""

CALLS_MAX = 16
"""Maximum number of concurrent Redis calls when a batch is split by twin on a Redis cluster; enough to keep several
nodes busy.
"""

CONNECT_S_MAX = 2.0
"""Timeout for connecting to Redis; short, because Redis is nearby."""

REPEATS = 3
"""Number of automatic retries after a connection failure, unless the caller handles retries itself."""

WARN_EVERY_S = 1.0
"""Minimum seconds between equal warnings of `warn_of_outage`. On a cluster each twin retries by itself."""

_WARNED_S: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[tuple[str, str], float]] = WeakKeyDictionary()

Item = TypeVar("Item")
Result = TypeVar("Result")


def says_no(error: BaseException) -> bool:
    """Return whether the error is a permanent error reply from Redis, so that retrying will not help."""
    return isinstance(error, ResponseError) and not isinstance(error, _TRANSIENT_ERRORS)


def is_cluster(store: Store) -> bool:
    """Return whether the client is connected to a Redis cluster."""
    return isinstance(store, Cluster)


def routed_of(store: Store) -> RoutedClient | None:
    """Return the transport of a cluster client, otherwise `None`."""
    return store.routed if isinstance(store, Cluster) else None


def topology_of(store: Store) -> Topology | None:
    """Return the servers and slots of a cluster client, otherwise `None`."""
    return store.routed.topology if isinstance(store, Cluster) else None


def is_available(store: Store, key: str) -> bool:
    """Return false if `key` is on a shard that failed its last PING."""
    return (topology := topology_of(store)) is None or topology.is_available(slot_of(key))


async def unless_shard_hangs(store: Store, key: str, call: Callable[[], Awaitable[Result]]) -> Result:
    """Make a call that others wait for, and that they can do without. On a cluster, give it up after `SILENT_S`.

    Raises:
        TimeoutError: the shard of `key` is unavailable or slow. This is one of `STORE_ERRORS`.
    """
    if topology_of(store) is None:
        return await call()
    if not is_available(store, key):
        raise TimeoutError("the shard is unavailable")
    async with asyncio.timeout(SILENT_S):
        return await call()


def connect(
    urls: Sequence[str], *, cluster: bool, timeout_s: float | None, once: bool = False, topology: Topology | None = None
) -> Store:
    """Create a Redis client, which connects on first use.

    Args:
        urls: the server's URL, or those of some seed nodes of a cluster.
        cluster: whether Redis is a cluster.
        timeout_s: the timeout for one reply.
        once: disable automatic retries, because the caller retries safely itself.
        topology: another client's view of the same cluster, to share it; that client must be closed last.

    Raises:
        ValueError: a URL is invalid.
    """
    repeats = 0 if once else REPEATS
    if not cluster:
        return open_redis(urls[0], repeats=repeats, socket_timeout=timeout_s, socket_connect_timeout=CONNECT_S_MAX)
    places = [urlsplit(normal_url(url)) for url in urls]
    first = places[0]
    if first.scheme not in CLUSTER_SCHEMES:
        raise ValueError("a cluster is reached by redis://host:port or rediss://host:port")
    if not all(place.hostname for place in places):
        raise ValueError("each URL of a cluster needs a host")
    return Cluster(
        [StoreAddress.of(open_redis(url, socket_connect_timeout=CONNECT_S_MAX)) for url in urls],
        topology,
        timeout_s,
        repeats,
        username=unquote(first.username) if first.username else None,
        password=unquote(first.password) if first.password else None,
    )


def connect_for_news(store: Store, urls: Sequence[str], node: Node | None = None) -> Redis:
    """Create a pub/sub client without a read timeout.

    On a cluster it connects to a random available primary, because every node receives all publications. The client is
    closed if that primary becomes unavailable.

    Args:
        store: the client for ordinary commands.
        urls: the server's URL, or those of some cluster nodes.
        node: the primary to use instead of a random one.
    """
    url = urls[0]
    topology = topology_of(store)
    if node is None and topology is not None and (known := topology.available()):
        node = secrets.choice(known)
    if node is not None:
        place = urlsplit(normal_url(url))
        login, at, _ = place.netloc.rpartition("@")
        host = f"[{node[0]}]" if ":" in node[0] else node[0]
        url = place._replace(netloc=f"{login}{at}{host}:{node[1]}").geturl()
    news = connect([url], cluster=False, timeout_s=None, once=True)
    assert isinstance(news, Redis)
    if node is not None and isinstance(store, Cluster):
        store.close_when_unavailable(news, node)
    return news


async def server_of(urls: Sequence[str], timeout_s: float) -> StoreServer:
    """Return a description of the Redis server, waiting while it loads its data, as after a reboot.

    Args:
        urls: as for `connect`; the first that knows a cluster's slots is used, or else the first that responds.
        timeout_s: the timeout for one reply.

    Raises:
        RedisError: no server responds, or authentication fails.
        ValueError: a URL is invalid.
    """
    failure = RedisError("no URL")
    if len(urls) > 1 and (seed := await asyncio.to_thread(next, filter(knows_slots, urls), None)):
        urls = [seed, *urls]
    for url in urls:
        client = open_redis(url, socket_connect_timeout=CONNECT_S_MAX)
        try:
            return await ask_server(client, timeout_s)
        except RedisError as error:
            failure = error
        finally:
            await client.aclose()
    raise failure


async def detect_cluster(url: str, timeout_s: float) -> bool:
    """Return whether the server at `url` is part of a cluster.

    Return false if it does not respond; the next call will report that error.
    """
    try:
        async with asyncio.timeout(timeout_s):
            return (await server_of([url], timeout_s)).is_cluster
    except (RedisError, TimeoutError):
        return False


def warn_of_outage(log: logging.Logger, text: str, **fields: Any) -> None:
    """Log a warning, or a debug line if the same text was logged within `WARN_EVERY_S`."""
    loop = asyncio.get_running_loop()
    warned_s = _WARNED_S.setdefault(loop, {})
    is_due = loop.time() >= warned_s.get((log.name, text), -WARN_EVERY_S) + WARN_EVERY_S
    if is_due:
        warned_s[log.name, text] = loop.time()
    event(log, logging.WARNING if is_due else logging.DEBUG, text, **fields)


async def persist(
    send: Callable[[], Awaitable[Result]], give_up_at: float | None, log: logging.Logger, retry_s: tuple[float, float]
) -> Result:
    """Call `send` with exponential backoff until Redis responds. A permanent error reply is raised immediately.

    Args:
        send: makes one attempt.
        give_up_at: the event loop time after which the error is raised; `None` to retry for ever.
        log: receives warnings about failures.
        retry_s: the initial and maximum retry delay; see `Backoff`.
    """
    backoff = Backoff(*retry_s, random.random)
    while True:
        try:
            return await send()
        except STORE_ERRORS as error:
            if says_no(error):
                raise
            pause_s = backoff.next_s()
            if give_up_at is not None and asyncio.get_running_loop().time() + pause_s > give_up_at:
                raise
            warn_of_outage(log, "Redis is unavailable, retrying", reason=type(error).__name__)
        await asyncio.sleep(pause_s)


async def by_group(
    items: Sequence[Item],
    group_of: Callable[[Item], Hashable],
    call: Callable[[Sequence[Item]], Awaitable[Sequence[Result]]],
) -> list[Result]:
    """Group the items by `group_of`, and run `call` once per group, concurrently; return the results in item order.

    The items of one group keep their order.
    """
    groups: dict[Hashable, list[int]] = {}
    for index, item in enumerate(items):
        groups.setdefault(group_of(item), []).append(index)
    gate = asyncio.Semaphore(CALLS_MAX)
    results: dict[int, Result] = {}

    async def run(indices: list[int]) -> None:
        async with gate:
            found = await call([items[index] for index in indices])
        results.update(zip(indices, found, strict=True))

    if len(groups) == 1:
        await run(next(iter(groups.values())))
    else:
        await asyncio.gather(*map(run, groups.values()))
    return [results[index] for index in range(len(items))]
