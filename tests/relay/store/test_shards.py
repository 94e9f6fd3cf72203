"""A relay on a real cluster: a shard that hangs, or a slot that moves, delays only its own twins."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial, partialmethod
from itertools import count, islice
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from redis.asyncio.cluster import RedisCluster
from redis.exceptions import RedisError
from websockets.asyncio.client import connect

from relay.app import RelayApp
from relay.federation.outbound.outbox import Outboxes
from relay.federation.outbound.outbox_records import OutboxFailed
from relay.mailboxes.base import START, MailboxFailed
from relay.mailboxes.redis_mailboxes import READS_MAX, RedisMailboxes
from relay.monitoring.probe import PROBE_TWIN
from relay.redis_setup import RedisSetup
from relay.settings.config import RelayConfig
from relay.store.client import connect as connect_store
from relay.store.client import connect_for_news, topology_of
from relay.store.keys import OUTBOXES, PROCESSES
from relay.store.script_calls import script_calls
from relay.store.settings import Timing
from rmb_peer.protocol.address import Address
from rmb_peer.store import topology
from rmb_peer.store.script import KeyedScript
from rmb_peer.store.slots import slot_of
from tests.support.cluster import ClusterNode, begin_move, cluster, finish_move, shard_of, tolerate_stalls
from tests.support.relay import ALONE, DOMAIN, Directory, receive, request, send, token
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.asyncio(loop_scope="module")

LONG_S = 600.0
"""A timeout that no test reaches, so whatever waits for the shard that hangs fails the test."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def nodes(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[list[ClusterNode]]:
    async with cluster(tmp_path_factory.mktemp("shards")) as (nodes, _):
        yield nodes


@pytest.fixture(autouse=True)
def _tolerate_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    tolerate_stalls(monkeypatch)


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topology, "PING_EVERY_S", 0.05)
    monkeypatch.setattr(topology, "SILENT_S", 0.5)


def twins(wanted: Callable[[int], bool], number: int, first: int) -> list[int]:
    return list(islice((twin for twin in count(first) if wanted(shard_of(twin))), number))


@asynccontextmanager
async def store_on(nodes: list[ClusterNode], query: str = "") -> AsyncIterator[Any]:
    store = connect_store([nodes[0].url + query], cluster=True, timeout_s=LONG_S, once=True)
    try:
        await store.ping()
        yield store
    finally:
        await store.aclose()


@asynccontextmanager
async def mailboxes_on(store: Any, process: str, **options: Any) -> AsyncIterator[RedisMailboxes]:
    boxes = RedisMailboxes(store, process=process, append_s_max=LONG_S, **options)
    running = asyncio.create_task(boxes.run())
    try:
        async with asyncio.timeout(PATIENCE_S):
            yield boxes
    finally:
        await boxes.close()
        await running


async def contents(boxes: RedisMailboxes, owner: Address) -> list[bytes]:
    return [entry.data for entry in (await boxes.read(owner, START)).entries]


@pytest.mark.slow
async def test_a_shard_that_hangs_fills_only_its_own_buffer(nodes: list[ClusterNode]) -> None:
    """Its twins wait, then are rejected. Others append, read and delete, and senders are not held back."""
    ill, well = Address(*twins(lambda n: n == 1, 1, 100)), Address(*twins(lambda n: n != 1, 1, 100))
    async with store_on(nodes) as store, mailboxes_on(store, "hangs", held_bytes_max=100_000) as boxes:
        with nodes[1].frozen():
            data = [b"%d" % n * 30_000 for n in range(4)]
            waiting = [boxes.append(ill, each, 300) for each in data]
            reads = [asyncio.create_task(boxes.read(ill, START)) for _ in range(READS_MAX)]
            deleted = boxes.delete(ill, [(1, 1)])
            assert not boxes.has_room()
            await boxes.room()
            assert boxes.stalled() == len(data)
            with pytest.raises(MailboxFailed, match="shard of this twin"):
                await boxes.append(ill, b"too much", 300)
            receipt = await boxes.append(well, b"x", 300)
            assert await contents(boxes, well) == [b"x"]
            await boxes.delete(well, [receipt.id])
            await boxes.ping()
            assert not any(each.done() for each in (*waiting, *reads, deleted))
        await asyncio.gather(*waiting, *reads, deleted)
        await boxes.append(ill, b"again", 300)
        assert await contents(boxes, ill) == [*data, b"again"]
        assert boxes.stalled() == 0


async def test_every_command_with_keys_is_routed(nodes: list[ClusterNode], monkeypatch: pytest.MonkeyPatch) -> None:
    """redis-py's transport neither waits for replicas nor keeps shards apart."""
    async with store_on(nodes) as store:
        assert await store.info("memory")
        monkeypatch.delattr(RedisCluster, "execute_command")
        assert await store.append("{a}unlisted", "x") == await store.append("{b}unlisted", "y") == 1
        assert await store.xadd("{a}stream", {"a": 1})
        assert (await store.xinfo_stream("{a}stream"))["length"] == 1
        assert await store.delete("{a}unlisted", "{b}unlisted", "{a}stream") == 3
        with pytest.raises(ValueError, match="transaction"):
            store.pipeline(transaction=True)


async def test_a_slot_that_moves_delays_only_itself(nodes: list[ClusterNode]) -> None:
    """Even a twin on the same server goes on, while the moving one has used up its buffer."""
    moving, beside = map(Address, twins(lambda n: n == 0, 2, 200))
    slot = slot_of(str(moving.twin))
    async with store_on(nodes) as store, mailboxes_on(store, "moves", held_bytes_max=100_000) as boxes:
        await boxes.append(moving, b"before", 300)
        await begin_move(slot, nodes[0], nodes[1])
        waiting = boxes.append(moving, b"x" * 60_000, 300)
        await until(boxes.stalled)
        with pytest.raises(MailboxFailed, match="shard of this twin"):
            await boxes.append(moving, b"too much", 300)
        await boxes.append(beside, b"x", 300)
        assert not waiting.done()
        await finish_move(slot, nodes[0], nodes[1])
        await waiting
        assert await contents(boxes, moving) == [b"before", b"x" * 60_000]


async def test_a_script_never_runs_halfway_while_its_slot_moves(nodes: list[ClusterNode]) -> None:
    """All its keys are still on the old server, which would fail it at the first key that it has deleted."""
    keys = ["{b}one", "{b}two"]
    script = KeyedScript("redis.call('DEL', KEYS[1]) redis.call('INCR', KEYS[1]) return #KEYS")
    async with store_on(nodes) as store:
        for key in keys:
            await store.set(key, 5)
        await begin_move(slot_of("b"), nodes[0], nodes[1])
        calls = script_calls(store)
        running = asyncio.create_task(calls.run(script, keys, []))
        await asyncio.wait([running], timeout=0.1)
        assert await store.get(keys[0]) == b"5"
        await finish_move(slot_of("b"), nodes[0], nodes[1])
        assert (await running, await store.get(keys[0])) == (2, b"1")
        await calls.close()


@pytest.mark.slow
async def test_late_batches_are_rejected(nodes: list[ClusterNode]) -> None:
    """A second writer with the same name and a lower number stands for a call that arrives after its successor."""
    owner = Address(300)
    async with store_on(nodes) as store, mailboxes_on(store, "late") as new, mailboxes_on(store, "late") as old:
        await new.append(owner, b"1", 300)
        await new.append(owner, b"2", 300)
        with pytest.raises(MailboxFailed, match="late batch"):
            await old.append(owner, b"late", 300)
        assert await contents(new, owner) == [b"1", b"2"]
        async with outboxes_on(store) as newer, outboxes_on(store) as older:
            assert [await newer.put("late.test", b"x", 2**31) for _ in range(2)] == [1, 2]
            with pytest.raises(OutboxFailed, match="late batch"):
                await older.put("late.test", b"x", 2**31)


@asynccontextmanager
async def outboxes_on(store: Any) -> AsyncIterator[Outboxes]:
    outboxes = Outboxes(store, process="p", entries_max=10, bytes_max=10**6, put_s_max=LONG_S)
    running = asyncio.create_task(outboxes.run())
    try:
        async with asyncio.timeout(PATIENCE_S):
            yield outboxes
    finally:
        await outboxes.close()
        await running


@pytest.mark.slow
@pytest.mark.usefixtures("quick")
async def test_outboxes_work_while_the_shard_of_their_list_hangs(nodes: list[ClusterNode]) -> None:
    """Puts and polls go on. A relay that was removed from the list meanwhile is listed again afterwards."""
    sick = shard_of(OUTBOXES)
    ill, well = (
        next(name for n in count() if (shard_of(name := f"r{n}.test") == sick) == wanted) for wanted in (True, False)
    )
    async with store_on(nodes) as store, outboxes_on(store) as outboxes:
        for name in (ill, well):
            await outboxes.put(name, b"1", 2**31)
        names = await outboxes.names()
        await store.srem(OUTBOXES, well)
        with nodes[sick].frozen():
            waiting = outboxes.put(ill, b"2", 2**31)
            await until(store.routed.topology.unavailable)
            assert await outboxes.put(well, b"2", 2**31) == 2
            assert await outboxes.names() == names
            views = await until(lambda: outboxes.poll([ill, well], 60_000))  # a poll leaves out late responses
            assert {name: (view.count, view.mine) for name, view in views.items()} == {well: (2, True)}
        assert await waiting == 2
        await until(lambda: not store.routed.topology.unavailable())
        assert await outboxes.names() == names


@pytest.mark.slow
@pytest.mark.usefixtures("quick")
async def test_a_subscriber_leaves_a_server_that_hangs(nodes: list[ClusterNode]) -> None:
    """Its read fails, and the next subscriber is on another server."""
    async with store_on(nodes) as store, asyncio.timeout(PATIENCE_S):

        def subscriber() -> tuple[Any, ClusterNode]:
            client = connect_for_news(store, [nodes[0].url])
            return client, next(n for n in nodes if n.port == client.connection_pool.connection_kwargs["port"])

        client, node = subscriber()
        channels = client.pubsub()
        await channels.subscribe("news")
        await channels.get_message(timeout=None)
        with node.frozen():
            with pytest.raises(RedisError):
                await channels.get_message(timeout=None)
            assert all(subscriber()[1] is not node for _ in range(20))
        await channels.aclose()


@pytest.mark.slow
@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("key", [PROCESSES, PROBE_TWIN])
async def test_two_processes_serve_the_other_shards(
    nodes: list[ClusterNode], key: str | int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Even if the shard that hangs has the list of processes, or the twin of the readiness probe."""
    monkeypatch.setattr(RedisSetup, "connect", partialmethod(RedisSetup.connect, timeout_s=LONG_S))
    monkeypatch.setattr("relay.monitoring.probe.PROBE_S_MAX", LONG_S)
    sick = shard_of(key)
    sender, receiver, away = twins(lambda n: n != sick, 3, 400 + 100 * (key == PROCESSES))
    ill, other_ill = twins(lambda n: n == sick, 2, 400 + 100 * (key == PROCESSES))
    config = RelayConfig(
        redis_url=nodes[0].url,
        domains=(DOMAIN,),
        listen_host="127.0.0.1",
        listen_port=0,
        federation=ALONE,
        presence=Timing(beat_s=0.1, life_s=LONG_S),
    )
    directory = Directory(sender, receiver, away, ill, other_ill)

    def client(app: RelayApp, twin: int) -> connect:
        return connect(f"{app.url}/?{token(Address(twin))}", compression=None, ping_interval=None)

    async with RelayApp(config, lookup=directory) as one, RelayApp(config, lookup=directory) as two:
        await until(lambda: one.presence.others and two.presence.others)
        with nodes[sick].frozen():
            async with asyncio.timeout(PATIENCE_S), client(one, sender) as sending, client(two, other_ill):
                await sending.send(request(sender, ill, "waits").SerializeToString())
                await sending.send(request(sender, away, "mail").SerializeToString())
                async with client(two, away) as fetching, client(two, receiver) as receiving:
                    assert (await receive(fetching)).uid == "mail"
                    await sending.send(request(sender, receiver, "live").SerializeToString())
                    assert (await receive(receiving)).uid == "live"
                await until(one.metrics.shards_unavailable)
                status, body = await one.readiness.ask()
                assert (status, body["status"]) == (200, "degraded")
                assert len(body["unavailable_shards"]) == 1
                assert b"relay_store_shards_unavailable 1" in one.metrics.text()
                assert b'code="shard_unavailable"' in one.metrics.text()
                sending.transport.abort()  # a close would wait for the envelope that waits
        async with client(two, ill) as late:
            assert (await receive(late)).uid == "waits"
            await send(late, request(ill, ill, "works"))
        await until(lambda: b'code="shard_unavailable"' not in one.metrics.text())


@pytest.mark.slow
async def test_a_frozen_primary_is_left_when_its_replica_is_promoted(tmp_path: Path) -> None:
    """The call that was sent to it is repeated on the replica, and nothing is stored twice."""
    owner = Address(*twins(lambda n: n == 0, 1, 1))
    async with cluster(tmp_path, replicas=1) as (nodes, _), store_on(nodes) as store:
        primary, replica = nodes[0], nodes[3]
        async with mailboxes_on(store, "frozen") as boxes:
            await boxes.append(owner, b"1", 300)
            await until(partial(replica.cluster, "COUNTKEYSINSLOT", slot_of(str(owner.twin))))
            with primary.frozen():
                waiting = boxes.append(owner, b"2", 300)
                await replica.cluster("FAILOVER", "TAKEOVER")
                await waiting
                assert await contents(boxes, owner) == [b"1", b"2"]


@pytest.mark.release
async def test_a_shard_without_its_replica_is_unavailable(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With `?replicas=1` it cannot confirm anything. Without that, any shard's replica causes a warning."""
    async with cluster(tmp_path, replicas=1) as (nodes, _), store_on(nodes, "?replicas=1") as store:
        shards = topology_of(store)
        assert shards is not None
        await until(lambda: shards.unavailable() == ["5461-10921", "10922-16383"])
        monkeypatch.setattr("rmb_peer.store.replicas.CONFIRM_S", 60.0)
        monkeypatch.setattr("relay.redis_setup.SILENT_S", 60.0)
        assert await store.set("{b}", 1)
        await RedisSetup(RelayConfig(redis_cluster=(nodes[1].url,))).check(nodes[1].url)
        assert caplog.text.count("has 1 replica and none must confirm") == 1
