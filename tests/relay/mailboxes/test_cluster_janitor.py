"""The janitor at scale: the cost of a sweep, shards that hang, and the storage total of a cluster."""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
import pytest_asyncio
from redis.asyncio import Redis

from relay.mailboxes import cluster_janitor, janitor
from relay.mailboxes.base import START, MailboxFull, StorageUsage
from relay.mailboxes.cluster_janitor import ShardUpkeep, correction, janitor_for, shard_names
from relay.mailboxes.expiry import Expiry, ExpiryFilter
from relay.mailboxes.redis_mailboxes import RedisMailboxes
from relay.mailboxes.retention import Retention
from relay.store.client import connect, topology_of
from relay.store.keys import STORED, lease_key, shard_stored_key
from relay.store.lease import Lease
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.cluster import cluster, shard_of, tolerate_stalls
from tests.support.relay import request
from tests.support.waiting import until

on_servers = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    async with cluster(tmp_path_factory.mktemp("cluster")) as found:
        yield found


@pytest_asyncio.fixture(loop_scope="module")
async def shards(shared, monkeypatch):
    tolerate_stalls(monkeypatch)
    await shared[1].flushall()
    monkeypatch.setattr(cluster_janitor, "TOTALS_S", 0.05)
    monkeypatch.setattr(cluster_janitor, "SHARDS_S", 0.1)
    return shared


@asynccontextmanager
async def process(url, name, *, on_cluster=True, running=True, **limits):
    """The mailboxes and the janitor of one relay process."""
    p = SimpleNamespace(stored=StorageUsage(), gone=[], now_s=time.time())
    p.client = connect([url], cluster=on_cluster, timeout_s=60.0, once=True)
    p.boxes = RedisMailboxes(
        p.client,
        process=name,
        retention=Retention(**limits),
        now_s=lambda: p.now_s,
        stored_bytes=lambda: p.stored.bytes,
    )
    p.sieve = ExpiryFilter(p.boxes, Expiry(10**6), lambda envelope, why: p.gone.append(envelope.uid), lambda: p.now_s)
    report = lambda total: setattr(p, "stored", total)  # noqa: E731
    p.janitor = janitor_for(p.client, p.boxes.usage_changes, p.sieve, report, lambda: p.now_s, lambda twin: None)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(p.client.aclose)
        stack.push_async_callback(end_tasks, [asyncio.create_task(p.boxes.run())])
        if running:
            stack.push_async_callback(end_tasks, [asyncio.create_task(p.janitor.run())])
        yield p


def put(p, twin):
    envelope = request(1, twin, str(twin))
    envelope.timestamp, envelope.expiration = int(p.now_s), 600
    return p.boxes.append(Address(twin), envelope.SerializeToString(), 600)


async def sweep_cost(servers, sweep):
    """Return the commands of a sweep, and the reads from the servers' sockets, which count its round trips."""
    await sweep()  # loads the script
    for server in servers:
        await server.config_resetstat()
    await sweep()
    stats = [await server.info("stats") for server in servers]
    return [sum(one[name] for one in stats) for name in ("total_commands_processed", "total_reads_processed")]


@pytest.mark.parametrize(
    ("before", "counted", "after", "expected"),
    [(5, 5, 5, 0), (77, 5, 77, -72), (-3, 5, -3, 8), (5, 7, 9, 0), (9, 7, 5, 0), (50, 7, 54, -43), (0, 7, 4, 3)],
)
def test_only_a_total_that_must_be_wrong_is_corrected(before, counted, after, expected):
    assert correction(before, counted, after) == expected


@pytest.mark.ci_rows("200")
@on_servers
@pytest.mark.parametrize("twins", [200, pytest.param(2000, marks=pytest.mark.slow)])
async def test_a_sweep_of_one_server_is_linear_and_pipelined(store_of_worker, twins):
    async with (
        Redis.from_url(store_of_worker) as redis,
        process(store_of_worker, "p", on_cluster=False, running=False) as p,
    ):
        await redis.flushall()
        await asyncio.gather(*(put(p, twin) for twin in range(1, twins + 1)))
        commands, reads = await sweep_cost([redis], p.janitor.round)
        assert twins < commands < 7.1 * twins + 10 and reads < twins / 10 + 10


@pytest.mark.ci_rows("200")
@on_servers
@pytest.mark.slow
@pytest.mark.parametrize("twins", [200, 2000])
async def test_a_sweep_of_a_cluster_is_linear_and_pipelined(shards, twins):
    nodes, _ = shards
    async with process(nodes[0].url, "p", running=False) as p:
        await asyncio.gather(*(put(p, twin) for twin in range(1, twins + 1)))
        topology = topology_of(p.client)

        async def sweep():
            for name in shard_names(topology, await topology.primaries()):
                upkeep = ShardUpkeep(p.client, topology, name, p.boxes.usage_changes)
                await janitor.Janitor(upkeep, p.sieve, Lease(p.client, name), print, time.time).round()

        commands, reads = await sweep_cost([node.client for node in nodes], sweep)
        assert twins < commands < 7.1 * twins + 50 and reads < twins / 5 + 50


@on_servers
@pytest.mark.slow
async def test_every_process_knows_the_total_without_a_sweep(shards, monkeypatch):
    nodes, store = shards
    monkeypatch.setattr(janitor.Janitor, "round", lambda self: asyncio.sleep(600))
    async with process(nodes[0].url, "one") as one, process(nodes[1].url, "two", stored_bytes=1200) as two:
        await asyncio.gather(*(one.boxes.append(Address(twin), bytes(100), 600) for twin in range(1, 13)))
        await until(lambda: one.stored == two.stored == StorageUsage(12, 1200))
        with pytest.raises(MailboxFull):
            await two.boxes.append(Address(99), b"x", 600)
        page = await two.boxes.read(Address(1), START)
        await two.boxes.delete(Address(1), [page.entries[0].id])
        await until(lambda: one.stored == two.stored == StorageUsage(11, 1100))
        await two.boxes.append(Address(99), b"x", 600)

        async def is_published():
            return await store.hmget(STORED, "n", "b") == [b"12", b"1101"]

        await until(is_published)


@on_servers
@pytest.mark.release
async def test_a_shard_that_hangs_does_not_stop_the_others(shards, monkeypatch):
    nodes, store = shards
    for name in ("ROUND_S", "RETRY_S"):
        monkeypatch.setattr(janitor, name, 0.05)
    twins = range(1, 13)
    healthy = {str(twin) for twin in twins if shard_of(twin) != 0}
    async with process(nodes[1].url, "p") as p:
        await asyncio.gather(*(put(p, twin) for twin in twins))
        await until(lambda: p.stored.count == len(twins))
        topology = topology_of(p.client)
        names = {shard_of(name): name for name in shard_names(topology, await topology.primaries())}
        for number, node in enumerate(nodes):
            await until(partial(node.client.exists, lease_key(names[number])))
        with nodes[0].frozen():
            await store.hincrby(shard_stored_key(names[1]), "n", 1000)  # as after a kill between a write and its count
            p.now_s += 600
            await until(lambda: set(p.gone) == healthy and p.stored.count == len(twins) - len(healthy))
        await until(lambda: len(p.gone) == len(twins) and p.stored == StorageUsage())
