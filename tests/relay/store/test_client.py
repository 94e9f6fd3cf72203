"""Connections to a store, and work that is split among the servers of a cluster."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis
from redis.asyncio.cluster import RedisCluster
from redis.exceptions import ClusterDownError, ReadOnlyError, RedisClusterException, ResponseError

from relay.store.client import CALLS_MAX, by_group, connect, connect_for_news, is_cluster, says_no
from tests.support.ports import CLOSED, CLOSED_2
from tests.support.services import valkey


async def test_one_server_or_many() -> None:
    """What a connection is, is what was asked for."""
    one = connect([f"redis://127.0.0.1:{CLOSED}"], cluster=False, timeout_s=1.0)
    many = connect([f"redis://127.0.0.1:{CLOSED}", f"redis://127.0.0.1:{CLOSED_2}"], cluster=True, timeout_s=1.0)
    assert isinstance(one, Redis) and not is_cluster(one)
    assert isinstance(many, RedisCluster) and is_cluster(many)
    assert isinstance(connect_for_news(many, [f"redis://127.0.0.1:{CLOSED}"]), Redis)


@pytest.mark.slow
async def test_more_calls_than_connections_wait(tmp_path: Path) -> None:
    """Hundreds of twins may be looked up at one instant."""
    async with valkey(tmp_path, port=0) as (server, _):
        store: Any = connect([server.url], cluster=False, timeout_s=120.0)
        assert await asyncio.gather(*(store.get(str(n)) for n in range(500))) == [None] * 500
        await store.aclose()


@pytest.mark.parametrize("url", ["unix:///tmp/x", "redis://"])
async def test_what_is_no_cluster(url: str) -> None:
    """A cluster has hosts."""
    with pytest.raises(ValueError, match="cluster"):
        connect([url], cluster=True, timeout_s=1.0)


async def test_any_password_reaches_a_cluster() -> None:
    """Written as it came from a generator, or percent-encoded."""
    for url in ("redis://gate:a#b/c@[::1]:7000", "redis://gate:a%23b%2Fc@[::1]:7000"):
        store = connect([url], cluster=True, timeout_s=1.0)
        assert isinstance(store, RedisCluster)
        assert (store.connection_kwargs["username"], store.connection_kwargs["password"]) == ("gate", "a#b/c")
        for client in (connect_for_news(store, [url]), connect([url], cluster=False, timeout_s=1.0)):
            assert isinstance(client, Redis)
            assert client.connection_pool.connection_kwargs["password"] == "a#b/c"
            assert client.connection_pool.connection_kwargs["host"] == "::1"


async def test_groups_travel_together_and_answers_come_in_order() -> None:
    """Each group is one call with its items in order, a bounded number at once."""
    calls: list[list[int]] = []

    async def call(items: Sequence[int]) -> list[str]:
        calls.append(list(items))
        return [f"r{item}" for item in items]

    items = [n * 7 % 100 for n in range(100)]
    assert await by_group(items, lambda n: n % (2 * CALLS_MAX), call) == [f"r{item}" for item in items]
    assert len(calls) == 2 * CALLS_MAX
    for group in calls:
        assert group == [item for item in items if item % (2 * CALLS_MAX) == group[0] % (2 * CALLS_MAX)]


def test_no_is_an_answer() -> None:
    """A refusal is final; a cluster that looks for its slots, or a lost connection, is not."""
    assert says_no(ResponseError("WRONGTYPE"))
    assert not says_no(ReadOnlyError("You can't write against a read only replica."))
    assert not says_no(ClusterDownError("down"))
    assert not says_no(RedisClusterException("no slots"))
    assert not says_no(ConnectionError())
