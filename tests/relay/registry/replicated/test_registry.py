"""Relays that keep one registry: real members in this process, each with a database of a real store."""

import asyncio
import shutil
import zlib
from contextlib import AsyncExitStack
from dataclasses import replace

import orjson
import pytest
from redis.asyncio import Redis

from relay.registry.errors import RegistryFull
from relay.registry.replicated import entries, log, registry
from relay.registry.replicated.replica import BadCheckpoint, RegistryReplica, position_of
from relay.registry.store import Claimed, RegistryStore
from relay.store import keys
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin, sign_twin
from rmb_peer.px.core import acceptor
from rmb_peer.px.node import Node
from rmb_peer.px.storage import history, sync
from rmb_peer.registry.errors import RegistryUnavailable
from tests.relay.registry import test_store as hosted
from tests.support.agreed_registry import agreed
from tests.support.cluster import cluster
from tests.support.hosted_registry import record, signer
from tests.support.px_members import cluster_files, history_is_cut
from tests.support.services import emptied
from tests.support.waiting import until

RELAYS = frozenset({"relay.test"})


@pytest.fixture
async def stores(store_of_worker):
    async with emptied(store_of_worker), AsyncExitStack() as stack:
        clients = (Redis.from_url(store_of_worker, socket_timeout=None) for _ in range(3))
        found = []
        for number, client in enumerate(clients):
            client.connection_pool.connection_kwargs["db"] = number
            found.append(await stack.enter_async_context(client))
        yield found


@pytest.fixture
def config():
    with cluster_files() as [path]:
        yield path


async def put(where: RegistryStore, name: str) -> Twin:
    return await where.put(signer(name), RELAYS, None)


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule",
    [
        hosted.test_ids_count_from_one_and_stay,
        hosted.test_a_claim_is_not_visible,
        hosted.test_a_record_is_kept_as_signed,
        hosted.test_versions_only_grow,
        hosted.test_an_id_belongs_to_its_account,
        hosted.test_forged_records_are_refused,
        hosted.test_changes_tell_each_twin_once_at_its_latest_change,
    ],
)
async def test_the_rules_are_those_of_a_hosted_registry(rule, stores, config) -> None:
    """With the same refusals."""
    async with agreed(stores[0], config) as one:
        await rule(one)


@pytest.mark.release
async def test_relays_with_other_clocks_and_limits_agree(stores) -> None:
    """What one confirms the other knows at once. Alone it answers what it knows, and never says "absent"."""
    with cluster_files(["alpha", "beta"]) as (alpha, beta):
        async with agreed(stores[0], alpha) as one:
            async with agreed(stores[1], beta, twins_max=7, clock=lambda: 4e9) as other:
                assert await one.claim(signer("forgotten").account) == Claimed(1, True)
                await other.claim(signer("0").account)
                for name, (writer, reader) in enumerate([(one, other), (other, one)] * 3 + [(one, other)] * 2):
                    twin = await put(writer, str(name))
                    assert await reader.get(name + 2) == twin
                with pytest.raises(RegistryFull, match="7 twins"):
                    await put(other, "too many")
                assert await one.id_of(signer("forgotten").account) is None
                assert await one.changes(0, 100) == await other.changes(0, 100)
            registry.AGREE_S_MAX = 0.05
            assert await one.get(twin.id) == twin
            for call in (one.get(77), one.catch_up(), one.claim(bytes(32))):
                with pytest.raises(RegistryUnavailable, match="no majority"):
                    await call


@pytest.mark.ci_rows("feed")
@pytest.mark.slow
@pytest.mark.parametrize("lost", ["store", "feed", "log"])
async def test_what_is_lost_comes_back(lost, stores, config, monkeypatch) -> None:
    """A store from a checkpoint, also one that was restored from a backup, which has no feed; a log from the store."""
    monkeypatch.setattr(log, "TAIL_BYTES_MIN", 1000)
    async with agreed(stores[0], config) as one:
        twins = [await put(one, name) for name in "abcde"]
        await one.claim(signer("waits").account)
        if lost != "log":
            await (stores[0].flushdb() if lost == "store" else stores[0].delete(keys.REGISTRY_FEED, keys.REGISTRY_IDS))
            assert [found.twin for found in await one.page(0, 10)] == twins
    if lost == "log":
        shutil.rmtree(config.with_suffix(".data"))
    async with agreed(stores[0], config) as one:
        assert [(await put(one, name)).id for name in ("new", "waits")] == [7, 6]
        assert [await one.get(twin.id) for twin in twins] == twins


@pytest.mark.release
@pytest.mark.parametrize("unseen", ["", "xyz"])
async def test_a_log_that_goes_back_to_a_copy_is_noticed(unseen, stores, config) -> None:
    """The store's twins keep their ids, unless another relay has given these away meanwhile."""
    data, copy = config.with_suffix(".data"), config.with_name("copy")
    async with agreed(stores[0], config) as one:
        await put(one, "kept")
    shutil.copytree(data, copy)
    async with agreed(stores[0], config) as one:
        twin = await put(one, "lost")
    shutil.rmtree(data)
    copy.rename(data)
    if unseen:
        async with agreed(stores[1], config) as other:
            twin, *_ = [await put(other, name) for name in unseen]
    async with agreed(stores[0], config) as one:
        assert (await put(one, "new")).id == (5 if unseen else 3)
        assert await one.get(2) == twin


@pytest.mark.slow
async def test_a_hosted_registry_is_brought_in_whole(stores, config) -> None:
    """Ids stay, also those without a record yet; those of deleted twins are not given again."""
    before = RegistryStore(stores[0])
    await before.claim(signer("waits").account)
    twins = [await put(before, name) for name in "abcd"]
    for twin in twins[1::2]:
        await before.delete(twin.id)
    async with agreed(stores[0], config) as one:
        await one.catch_up()
    assert await stores[0].keys("*earlier") == []
    async with agreed(stores[1], config) as other:
        assert [found.twin for found in await other.page(0, 10)] == twins[::2]
        assert [(await put(other, name)).id for name in ("new", "waits")] == [6, 1]


async def test_two_registries_are_not_joined(stores, config, caplog) -> None:
    """The relay says so, at its start or in its log, and its store stays as it was."""
    async with agreed(stores[0], config) as one:
        await put(one, "a")
    own = await put(RegistryStore(stores[1]), "b")
    try:
        async with agreed(stores[1], config):
            said = await until(lambda: [line.fields for line in caplog.records if "no longer" in line.message])
    except BadRequest as error:
        said = error
    assert "a registry of its own" in str(said)
    assert await RegistryStore(stores[1]).get(1) == own


@pytest.mark.slow
async def test_members_may_share_a_store(stores) -> None:
    """Each entry is applied by one of them."""
    with cluster_files(["alpha", "beta"]) as (alpha, beta):
        async with agreed(stores[0], alpha) as one, agreed(stores[0], beta) as other:
            claims = await asyncio.gather(*([one, other][n % 2].claim(bytes([n]) * 32) for n in range(20)))
    assert set(claims) == {Claimed(twin_id, True) for twin_id in range(1, 21)}


ORDER = 2**252 + 27742317777372353535851937790883648493
NEUTRAL = b"\x01" + bytes(31)


def odd_records() -> list[SignedTwin]:
    """Signatures that some libraries accept."""
    ed, sr = (sign_twin(Twin(1, k.account, RELAYS, None, 1), k) for k in (signer("a", "ed25519"), signer("a")))

    def plus(good: SignedTwin, more: int) -> SignedTwin:
        scalar = int.from_bytes(good.signature[33:], "little") + more
        return replace(good, signature=good.signature[:33] + scalar.to_bytes(32, "little"))

    def of_nobody(account: bytes, signature: bytes) -> SignedTwin:
        return SignedTwin(replace(ed.twin, account=account), signature)

    return [
        plus(ed, ORDER),
        plus(sr, ORDER),
        plus(sr, -(2**255)),
        of_nobody(NEUTRAL, b"e" + NEUTRAL + bytes(32)),
        of_nobody((2**255 - 18).to_bytes(32, "little"), b"e" + NEUTRAL + bytes(32)),
        of_nobody(bytes(32), b"s" + bytes(63) + b"\x80"),
    ]


async def test_what_a_dishonest_member_puts_into_the_log_changes_nothing(stores) -> None:
    """And stops nothing. The rule for odd signatures is part of the format."""
    copy = RegistryReplica(stores[0], "cluster")
    await copy.begin()
    good, taken = record("a", 1), record("thief", 1, 9)
    hostile = [
        *(entries.encode(entries.Update(one, True, 0, 10)) for one in (*odd_records(), good, taken)),
        entries.encode(entries.Adopt(1, taken.twin.account, -1e308)),
        entries.encode(entries.Update(taken, False, 0, 2**63)),
        *(b"", b"\xff", b"[]", b'{"update":1,"returning":true,"now":0.0,"max":1}'),
        b'{"claim":"00","new":true,"now":0.0,"max":true}',
    ]
    for number, data in enumerate(hostile, 1):
        await copy.apply(number, data)
    assert await copy.page(0, 10) == [good]
    with pytest.raises(RegistryUnavailable, match="has moved"):
        await copy.apply(len(hostile), entries.encode(entries.Claim(bytes(32), True, 0, 10)))
    assert await stores[0].hlen(keys.REGISTRY_ACCOUNTS) == 1


async def test_a_checkpoint_brings_only_signed_records(stores) -> None:
    """And writes no other key."""
    copy = RegistryReplica(stores[0], "cluster")
    await copy.begin()
    good = orjson.dumps(record("a", 1).to_json()).decode()
    for piece in (
        ["relay.identity", "SET", ["mine"]],
        [keys.REGISTRY_RECORDS, "RENAME", []],
        [keys.REGISTRY_RECORDS, "HSET", ["2", good]],
        [keys.REGISTRY_RECORDS, "HSET", ["1", good.replace("relay.test", "other.test")]],
        7,
    ):
        with pytest.raises(BadCheckpoint):
            await copy.load(0, 5, [zlib.compress(orjson.dumps(piece))])
    assert (await position_of(stores[0])).number == 0


def test_a_snapshot_is_frozen() -> None:
    """It holds the checkpoint and the entries behind it, as they were when it was asked for."""
    one, other = log.RegistryLog(), log.RegistryLog()
    for number, data in enumerate([b"a", b"", b"c"], 1):
        one.apply(number, data)
    one.compact(1, [b"x"])
    encode = one.snapshot()
    one.apply(4, b"d")
    assert encode().hex() == "0100000000000000010000000100000078000000000100000063"
    other.load(encode())
    assert (other.base, other.checkpoint, other.last, other.entry(3)) == (1, [b"x"], 3, b"c")


@pytest.mark.release
async def test_a_relay_that_lost_everything_gets_a_snapshot(stores, monkeypatch) -> None:
    """The others have dropped the entries long ago. It numbers the changes as they do, and goes on with the ids."""
    monkeypatch.setattr(log, "TAIL_BYTES_MIN", 10_000)
    monkeypatch.setattr(sync, "TRUNCATE_S", 0.02)
    monkeypatch.setattr(history, "RECENT_BYTES", 1)
    monkeypatch.setattr(acceptor, "KEPT_SLOTS", 2)
    with cluster_files(["alpha", "beta", "gamma"], keep_bytes=1 << 16) as (alpha, beta, gamma):
        async with agreed(stores[0], alpha) as one, agreed(stores[1], beta):
            async with agreed(stores[2], gamma) as late:
                twins = [await put(late, "first")]
            shutil.rmtree(gamma.with_suffix(".data"))
            await stores[2].flushdb()
            while not (await history_is_cut(alpha) and await history_is_cut(beta)):
                twins += await asyncio.gather(*(put(one, str(len(twins) + n)) for n in range(20)))
            async with agreed(stores[2], gamma) as late:
                assert await late.changes(0, 9999) == await one.changes(0, 9999)
                assert (await put(late, "last")).id == len(twins) + 1


async def test_a_read_that_is_answered_before_the_founding(stores, config, monkeypatch) -> None:
    """The first leader may do that: nothing was confirmed yet. The cluster has no id then."""
    read = Node.read
    monkeypatch.setattr(Node, "read", lambda node: read(node) if node.status()["cluster"] else asyncio.sleep(0, 0))
    async with agreed(stores[0], config) as one:
        assert (await put(one, "a")).id == 1


@pytest.mark.long_simulation
async def test_many_twins_on_a_cluster_of_stores(tmp_path, config, monkeypatch) -> None:
    """More than one piece of everything: brought in from a hosted registry, lost, and loaded from a checkpoint."""
    monkeypatch.setattr(log, "TAIL_BYTES_MIN", 100_000)
    async with cluster(tmp_path) as (_, redis):
        before = RegistryStore(redis)
        twins = [await put(before, str(number)) for number in range(1500)]
        async with agreed(redis, config) as one:
            for _ in range(2):
                assert [found.twin for found in await one.page(0, 2000)] == twins
                await redis.flushall()
            assert (await put(one, "next")).id == 1501
