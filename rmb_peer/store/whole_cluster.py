"""Blocking access to all shards of a cluster, for backup and restore."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from redis import Redis, RedisCluster, SSLConnection
from redis.exceptions import RedisClusterException, ResponseError

from rmb_peer.protocol.errors import LocalError
from rmb_peer.store.named_authority import BlockingConnection
from rmb_peer.store.replicas import own_marker, replica_problem
from rmb_peer.store.slots import SLOTS, own_slots

_COPIED_OPTIONS = ("host", "port", "username", "password", "socket_timeout", "socket_connect_timeout")
_CHANGING = "the cluster is moving slots or replacing a primary: try again when that has ended"


class ClusterUnusable(LocalError):
    """A cluster that cannot be read or written as a whole. The message says what to do."""


@contextmanager
def whole_store(redis: Redis) -> Iterator[Any]:
    """Yield `redis`, or a client of the whole cluster if its server is part of one.

    Raises:
        ClusterUnusable: a part of the cluster cannot be reached.
    """
    try:
        redis.execute_command("CLUSTER", "SLOTS")  # type: ignore[no-untyped-call]
    except ResponseError:
        in_cluster = False
    else:
        in_cluster = True
    if not in_cluster:
        yield redis
        return
    pool = redis.connection_pool
    options = {k: v for k, v in pool.connection_kwargs.items() if k in _COPIED_OPTIONS or k.startswith("ssl_")}
    if "host" not in options:
        raise ClusterUnusable("a cluster is reached by redis://host:port or rediss://host:port")
    try:
        with _open_cluster(pool.connection_class, {"port": 6379, **options}) as cluster:
            yield cluster
    except RedisClusterException as error:
        raise ClusterUnusable(f"cannot use the cluster ({error}): try again when all its shards are online") from None


def _open_cluster(kind: type, options: dict[str, Any]) -> RedisCluster:
    if not issubclass(kind, BlockingConnection):
        return RedisCluster(**options, ssl=issubclass(kind, SSLConnection))
    host = f"[{options['host']}]" if ":" in options["host"] else options["host"]
    # redis-py 5 accepts a class only together with a URL, and `rediss://` would replace that class.
    url = f"redis://{host}:{options['port']}"
    return RedisCluster(url=url, connection_class=BlockingConnection, **options)


@contextmanager
def steady_primaries(store: Any) -> Iterator[list[Redis]]:
    """Yield a client for each primary of a cluster, or for the single server.

    Raises:
        ClusterUnusable: a slot was moving, or got another primary during the block. A scan may then have missed keys.
    """
    if not isinstance(store, RedisCluster):
        yield [store]
        return
    cluster: Any = store
    primaries = [cluster.get_redis_connection(node) for node in cluster.get_primaries()]
    before = [_own_slots(primary) for primary in primaries]
    if sum(map(len, before)) != SLOTS:
        raise ClusterUnusable(_CHANGING)
    yield primaries
    if before != [_own_slots(primary) for primary in primaries]:
        raise ClusterUnusable(_CHANGING)


def restore_problem(store: Any, replicas: int) -> str | None:
    """Wait until `replicas` replicas of each primary have its data; return why that fails, or `None`."""
    if not isinstance(store, RedisCluster):
        return replica_problem(store, replicas, is_restore=True)
    cluster: Any = store
    for primary in map(cluster.get_redis_connection, cluster.get_primaries()):
        marker = own_marker(primary.execute_command("CLUSTER", "NODES"))
        if marker and (problem := replica_problem(primary, replicas, marker=marker, is_restore=True)):
            return problem
    return None


def _own_slots(primary: Any) -> set[int]:
    """Return the slots that a server owns, according to itself. Raise `ClusterUnusable` if one is moving."""
    owned, moving = own_slots(primary.execute_command("CLUSTER", "NODES"))
    if moving:
        raise ClusterUnusable(_CHANGING)
    return owned
