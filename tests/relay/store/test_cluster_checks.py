"""A relay starts from any seed of a cluster, and checks all servers of its Redis."""

from contextlib import asynccontextmanager

import pytest
import pytest_asyncio

from relay.app import RelayApp
from relay.cli import main
from relay.monitoring import store_checks
from relay.settings.flags import parse_arguments
from relay.store.client import connect, topology_of
from rmb_peer.store import cluster_health, redundancy
from rmb_peer.store.cluster_health import ClusterHealth
from rmb_peer.store.slots import slot_of
from tests.support.cluster import ClusterNode, begin_move, cluster, finish_move, shard_of, tolerate_stalls
from tests.support.named_network import relay_on
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.relay_problems import ADMIN, assert_everywhere, gauge
from tests.support.replicated import NAME, replicated
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    tolerate_stalls(monkeypatch)
    monkeypatch.setattr(store_checks, "CHECK_EVERY_S", 0.1)
    monkeypatch.setattr(redundancy, "SETTLE_S", 0.2)
    monkeypatch.setattr(cluster_health, "STUCK_S", 0.2)
    monkeypatch.setattr(cluster_health, "SILENT_S", PATIENCE_S)


async def settle(nodes):
    """Give all servers an append-only file, and wait until each lists every replica."""
    for node in nodes:
        await node.client.config_set("appendonly", "yes")
    await nodes[0].client.publish("replicas are listed", "once they have received something")
    await nodes[0].client.set("{b}", 1)
    for node in nodes:
        await until(lambda node=node: listed(node), equals=len(nodes))


async def listed(node):
    return sum(len(servers) for _, _, *servers in await node.cluster("SLOTS"))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def nodes(tmp_path_factory):
    """Three primaries, and a replica of the first."""
    async with cluster(tmp_path_factory.mktemp("cluster"), replicas=1) as (found, _):
        await settle(found)
        yield found


@asynccontextmanager
async def health_of(url):
    store = connect([url], cluster=True, timeout_s=PATIENCE_S)
    health = ClusterHealth(topology_of(store))

    async def causes():
        await health.refresh()
        return sorted(f"{one.code}: {one.cause}" for one in health.problems())

    try:
        yield causes
    finally:
        await store.aclose()


@pytest.mark.release
async def test_the_settings_of_every_server_are_checked(nodes, tmp_path, caplog):
    async with relay_on(None, nodes[0].url, tmp_path, ADMIN) as relay:
        await assert_everywhere(relay)
        for node, code in zip(nodes, ["store_may_evict"] * 3 + ["replicas_unsafe"], strict=True):
            await node.client.config_set("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
            await assert_everywhere(relay, code)
            assert str(node.port) in str(vars(caplog.records[-1]))
            await node.client.config_set("maxmemory-policy", "noeviction")
            await assert_everywhere(relay)
        await nodes[3].client.config_set("appendonly", "no")
        await assert_everywhere(relay, "store_not_persistent")
        await nodes[3].client.config_set("appendonly", "yes")
        await assert_everywhere(relay)


@pytest.mark.release
async def test_a_slot_that_stays_moving(nodes, tmp_path):
    """It is an error only if the slot has keys."""
    assert shard_of("{c}") == 1
    move = slot_of("{c}"), nodes[1], nodes[2]
    await nodes[1].client.set("{c}", 1)
    async with relay_on(None, nodes[0].url, tmp_path, ADMIN) as relay:
        await begin_move(*move)
        await assert_everywhere(relay, "slot_move_stuck")
        await nodes[1].client.delete("{c}")
        await until(lambda: gauge(relay.app.admin_address), equals={"slot_move_stuck": ("warning", 1)})
        for node in move[1:]:
            await node.cluster("SETSLOT", move[0], "STABLE")
        await assert_everywhere(relay)


async def test_resharding_is_no_problem(tmp_path, monkeypatch):
    """Each check finds a moving slot, but never the same one."""
    monkeypatch.setattr(cluster_health, "STUCK_S", 1e-9)
    async with cluster(tmp_path, shards=2) as (nodes, _), health_of(nodes[0].url) as causes:
        await settle(nodes)
        for slot in range(3):
            await begin_move(slot, *nodes)
            assert await causes() == []
            await finish_move(slot, *nodes)
        await begin_move(3, *nodes)
        assert [len(await causes()) for _ in range(2)] == [0, 2]


async def test_what_a_login_may_not_read_is_unknown(nodes, monkeypatch):
    monkeypatch.setattr(redundancy, "SETTLE_S", 0)
    for node in nodes:
        await node.client.execute_command("ACL", "SETUSER", "few", "on", ">pw", "~*", "+@all", "-info", "-config")
    await nodes[0].client.config_set("appendonly", "no")
    async with health_of(nodes[0].url) as full, health_of(nodes[0].url.replace("//", "//few:pw@")) as few:
        assert len(await full()) == 1
        assert await few() == await few()
        assert [cause.partition(":")[0] for cause in await few()] == ["store_memory_unknown"] * len(nodes)
    assert [entry["count"] for entry in await nodes[0].client.acl_log()] == [1]
    await nodes[0].client.config_set("appendonly", "yes")


@pytest.mark.release
async def test_a_lost_replica_or_former_primary_is_missed(tmp_path):
    async with cluster(tmp_path, replicas=2) as (nodes, _), health_of(nodes[2].url) as causes:
        for node in nodes:
            await node.client.config_set("appendonly", "yes")
        assert await causes() == []
        replica = f"127.0.0.1:{nodes[3].port} (node {(await nodes[3].cluster('MYID')).decode()})"
        async with nodes[3].away():
            lacks = f"The Redis server 127.0.0.1:{nodes[0].port} has only 0 of its 1 replicas; it lacks {replica}"
            await until(causes, equals=[f"replicas_missing: {lacks}"])
        await nodes[3].client.config_set("appendonly", "yes")
        await until(causes, equals=[])
        async with nodes[0].away():
            await nodes[3].cluster("FAILOVER", "TAKEOVER")
            for node in nodes[1:]:
                await node.client.config_set("cluster-node-timeout", 1000)
            gone = f"The Redis server 127.0.0.1:{nodes[0].port} is down, so its shard lacks a replica"
            await until(causes, equals=[f"replicas_missing: {gone}"])
        await nodes[0].client.config_set("appendonly", "yes")
        await until(causes, equals=[])


@pytest.mark.release
async def test_a_seed_without_slots_is_skipped(tmp_path):
    """`redis-cli --cluster del-node` leaves such a server running. The next seed is a replica."""
    former = ClusterNode(tmp_path / "former", server_port(), server_port())
    await former.begin()
    try:
        async with cluster(tmp_path, shards=1, replicas=1) as (nodes, _):
            config = tmp_path / "relay.toml"
            seeds = f"{former.url},{nodes[1].url}"
            config.write_text(f'network = "acme"\nredis-cluster = "{seeds}"\nredis-replicas = 1\n')
            address = f"127.0.0.1:{server_port()}"
            flags = [f"--config={config}", f"--listen={address}", f"--domain={address}", f"--data={tmp_path}"]
            async with RelayApp(parse_arguments([*flags, "--drain-s=0"], raises=True)):
                for words in (["sites"], ["invite"], ["backup", str(tmp_path / "backup")]):
                    ended = await run_here(main, *words, f"--config={config}")
                    assert ended.code == 0, ended.err
    finally:
        await former.client.aclose()
        await former.stop()


@pytest.mark.release
async def test_a_relay_checks_its_sentinels(tmp_path):
    async with replicated(tmp_path / "group", 2, 2) as group:
        await group.primary.client.config_set("appendonly", "yes")
        for sentinel in group.sentinels:
            await sentinel.client.execute_command("SENTINEL", "DEBUG", "info-period", 200, "tilt-trigger", 600_000)
            await sentinel.client.execute_command("SENTINEL", "SET", NAME, "quorum", 3)  # it must not fail over
        async with relay_on(None, f"{group.sentinel_url}?replicas=1", tmp_path, ADMIN) as relay:
            await assert_everywhere(relay)
            replica = group.replicas[0]
            await replica.kill()
            await assert_everywhere(relay, "replicas_missing")
            await group.rejoin(replica)
            await group.sentinels[0].kill()
            await assert_everywhere(relay, "sentinel_unusable")
