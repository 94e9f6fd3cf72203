"""Backup and restore on a cluster, and the migration between a single server and a cluster."""

import pytest
import pytest_asyncio
from redis.asyncio import Redis

from relay.cli import main
from relay.mailboxes.base import START
from relay.mailboxes.redis_mailboxes import RedisMailboxes
from relay.registry.store import RegistryStore
from relay.store import keys
from relay.store.client import connect
from rmb_peer.protocol.address import Address
from rmb_peer.store.archive import Entry, Header, entries_of, new_archive
from tests.support.cluster import cluster, tolerate_stalls
from tests.support.hosted_registry import signer
from tests.support.mailboxes import redis_mailboxes
from tests.support.named_network import relay_on
from tests.support.ports import CLOSED
from tests.support.processes import run_here

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]

OWNERS = [Address(twin, session) for twin in range(1, 13) for session in (None, "s", "a}:{b")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    async with cluster(tmp_path_factory.mktemp("cluster")) as found:
        yield found


@pytest_asyncio.fixture(loop_scope="module")
async def shards(shared, monkeypatch):
    tolerate_stalls(monkeypatch)
    await shared[1].flushall()
    return shared


async def succeeds(*words):
    ended = await run_here(main, *map(str, words))
    assert ended.code == 0, ended.err


async def mail(boxes):
    return {owner: [(one.id, one.data) for one in (await boxes.read(owner, START)).entries] for owner in OWNERS}


async def everything(store):
    return {key: await store.dump(key) async for key in store.scan_iter()}


async def test_a_relay_migrates_to_a_cluster_and_back(shards, store_of_worker, tmp_path):
    nodes, store = shards
    async with Redis.from_url(store_of_worker) as single:
        await single.flushall()
        twin = await RegistryStore(single).put(signer("a"), frozenset(), None)
        async with redis_mailboxes(store_of_worker, "p") as boxes:
            for owner in OWNERS * 2:
                await boxes.append(owner, str(owner).encode(), 600)
            before = await mail(boxes)
        await single.set(keys.lease_key("mailboxes"), "holder")
        await succeeds("backup", tmp_path / "one", "--redis", store_of_worker, "--pause-s", 60)
        await succeeds("restore", tmp_path / "one", "--redis", nodes[1].url)

        client = connect([nodes[0].url], cluster=True, timeout_s=60.0, once=True)
        boxes = RedisMailboxes(client, process="q")
        try:
            assert await mail(boxes) == before
            assert await RegistryStore(client).get(twin.id) == twin
        finally:
            await boxes.close()
            await client.aclose()
        assert await store.ttl("stream:{7}") > 600
        assert not await store.exists(keys.lease_key("mailboxes"), keys.appended_key("p"), "stream:7")

        await store.set(keys.appended_key("q", 7), "x")
        await succeeds("backup", tmp_path / "many", "--redis", nodes[2].url, "--pause-s", 60)
        assert (await nodes[0].client.info("commandstats"))["cmdstat_eval_ro"]["failed_calls"] == 0
        one, many = ({entry.key for entry in entries_of(tmp_path / name)} for name in ("one", "many"))
        assert many == one - {keys.lease_key("mailboxes").encode(), keys.appended_key("p").encode()}
        await single.flushall()
        await succeeds("restore", tmp_path / "many", "--redis", store_of_worker)
        async with redis_mailboxes(store_of_worker, "r") as boxes:
            assert await mail(boxes) == before


async def test_replace_changes_all_or_nothing(shards, tmp_path):
    nodes, store = shards
    await store.set("relay.old", 1)
    await succeeds("backup", tmp_path / "good", "--redis", nodes[0].url, "--pause-s", 60)
    await store.mset_nonatomic({"relay.new": 1, keys.REGISTRY_FEED: "name", "shop:price": 5})
    value = await store.dump("relay.new")
    with new_archive(tmp_path / "bad", Header("relay", 1, "0.1.0", "2020", "")) as archive:
        archive.add(Entry(b"relay.later", value))
        archive.add(Entry(b"relay.bad", value[:-1]))
    before = await everything(store)
    for words, reason in ((["good"], "not empty"), (["bad", "--replace"], "relay.bad")):
        ended = await run_here(main, "restore", str(tmp_path / words[0]), *words[1:], "--redis", nodes[0].url)
        assert ended.code == 1 and reason in ended.err
        assert await everything(store) == before
    await succeeds("restore", tmp_path / "good", "--redis", nodes[0].url, "--replace")
    assert set(await everything(store)) == {b"relay.old", b"shop:price", keys.FORMAT.encode()}


async def test_a_backup_that_could_lack_keys_fails(shards, tmp_path):
    nodes, store = shards
    words = "backup", str(tmp_path / "x"), "--redis", nodes[0].url, "--pause-s", "60"
    await store.mset_nonatomic({"stream:7": 1, "stream:{7}": 2})
    assert "has both" in (await run_here(main, *words)).err
    await store.delete("stream:7")
    target = await nodes[1].client.execute_command("CLUSTER", "MYID")
    await nodes[0].client.execute_command("CLUSTER", "SETSLOT", 0, "MIGRATING", target)
    try:
        assert "moving slots" in (await run_here(main, *words)).err
    finally:
        await nodes[0].client.execute_command("CLUSTER", "SETSLOT", 0, "STABLE")
    assert not (tmp_path / "x").exists()


@pytest.mark.release
async def test_a_network_on_a_cluster_keeps_its_removals(shards, tmp_path):
    nodes, store = shards
    where = ("--redis", nodes[0].url)
    async with relay_on(store, nodes[0].url, tmp_path, "--network", "acme", "--tls", "off") as relay:
        for name in ("lisbon", "porto"):
            await relay.join(name, "shops")
        await succeeds("backup", tmp_path / "one", *where, "--pause-s", 60)
        await succeeds("remove", "porto", *where)
    await store.delete(keys.PROCESSES)
    await succeeds("restore", tmp_path / "one", "--replace", *where)
    listed = (await run_here(main, "sites", *where)).out
    assert b"lisbon" in listed and b"porto" not in listed


@pytest.mark.release
async def test_commands_work_while_the_first_listed_server_is_down(shards, tmp_path):
    nodes, store = shards
    await RegistryStore(store).put(signer("a"), frozenset(), None)
    (config := tmp_path / "relay.toml").write_text(f'redis-cluster = ["redis://127.0.0.1:{CLOSED}", "{nodes[1].url}"]')
    await succeeds("backup", tmp_path / "one", "--config", config)
    await succeeds("invite", "--list", "--config", config)
