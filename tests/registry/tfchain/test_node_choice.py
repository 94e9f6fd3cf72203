"""Which chain node a process uses, and what it reports if none is up to date."""

import asyncio
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from rmb_peer.registry import chain_memory
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.chain_memory import ChainMemory
from rmb_peer.registry.pin_tables import MemoryPinTable
from rmb_peer.registry.tfchain import node_watch
from rmb_peer.registry.tfchain.errors import ChainUnavailable
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.chain import Fail, Ignore, needs_chain_data, stand_in_node
from tests.support.chain_client import chain_registry, have_twin, new_identity
from tests.support.waiting import NEVER_S, PATIENCE_S, until

pytestmark = [pytest.mark.slow, needs_chain_data]


@pytest.fixture
async def chain(monkeypatch):
    """A good node and a lagging one, which are level at first. Their blocks are dated 1970."""
    monkeypatch.setattr(node_watch, "HOLD_S_MAX", PATIENCE_S)
    monkeypatch.setattr(node_watch, "WORK_S_MAX", PATIENCE_S)
    chain = SimpleNamespace(now_s=1000, owner=new_identity())
    async with stand_in_node(now_ms=lambda: chain.now_s * 1000) as chain.good:
        have_twin(chain.good, chain.owner)
        async with chain.good.lagging() as chain.stuck:
            yield chain


@asynccontextmanager
async def registry_on(chain, *nodes):
    async with chain_registry(*(node.url for node in nodes)) as registry:
        registry._watch._clock = lambda: chain.now_s
        yield registry


def later_twin(chain):
    chain.now_s += 60
    owner = new_identity()
    have_twin(chain.good, owner)
    return owner


async def problems_after(chain, registry, seconds):
    for _ in range(seconds // 15):
        chain.now_s += 15
        chain.good.produce()
        await registry._watch.check()
    return " ".join(problem.cause for problem in registry.problems())


async def test_a_new_twin_is_read_and_written_at_the_node_that_is_ahead(chain):
    owner = later_twin(chain)
    async with registry_on(chain, chain.stuck, chain.good) as registry:
        await registry.update(owner.signer, frozenset({"new.test"}), None)
    assert chain.good.twins[2].relay == b"new.test"


async def test_the_own_record_is_not_taken_from_a_node_that_is_behind(chain, monkeypatch):
    monkeypatch.setattr(node_watch, "HOLD_S_MAX", 0)
    chain.now_s += 60
    chain.good.put_twin(chain.owner.account, relay="new.test", pk=None)
    async with registry_on(chain, chain.stuck, chain.good) as registry:
        assert (await registry.get_by_account(chain.owner.account)).relays == {"new.test"}
        chain.good.faults.on("*", Fail(-32000, "busy"))
        with pytest.raises(ChainUnavailable, match="is behind"):
            await registry.get_by_account(chain.owner.account)
        chain.good.faults.clear()
        chain.now_s += 15
        assert (await registry.get_by_account(chain.owner.account)).relays == {"new.test"}


async def test_a_development_chain_may_rest(chain, monkeypatch):
    monkeypatch.setattr(chain.good, "produce", lambda: None)
    async with registry_on(chain, chain.good) as registry:
        assert not await problems_after(chain, registry, 180)
        chain.good.faults.on("system_chainType", Fail(-32601, "no such method"))
        assert "no new blocks" in await problems_after(chain, registry, 45)


async def test_a_transfer_is_seen_although_the_first_node_lacks_it(chain):
    chain.now_s += 60
    chain.good.transfer_twin(1, b"\7" * 32)
    async with registry_on(chain, chain.stuck, chain.good) as registry:
        assert (await registry.get(1)).account == b"\7" * 32
        chain.good.drop_connections()
        assert (await registry.get(1)).account == b"\7" * 32


@pytest.mark.parametrize("idle", [True, False])
async def test_a_node_that_falls_behind_later_is_left(chain, idle):
    async with registry_on(chain, chain.stuck, chain.good) as registry:
        assert await registry.get(2) is None
        assert registry.nodes.current == chain.stuck.url
        later_twin(chain)
        if idle:
            assert not await problems_after(chain, registry, 15)
        else:
            assert await registry.get(2)
        assert registry.nodes.current == chain.good.url


@pytest.mark.parametrize("method", ["*", "state_queryStorageAt"])
async def test_a_node_that_returns_errors_is_left(chain, method):
    chain.stuck.faults.on(method, Fail(-32000, "busy"))
    async with registry_on(chain, chain.stuck, chain.good) as registry:
        assert await registry.get(1)


async def test_a_node_of_another_chain_is_not_ahead(chain):
    async with stand_in_node(name="another", now_ms=lambda: 10**9) as other:
        other.produce()
        async with registry_on(chain, chain.good, other) as registry:
            assert await registry.get(2) is None
            assert not await problems_after(chain, registry, 60)


async def test_a_silent_spare_node_does_not_block_a_record(chain, monkeypatch):
    monkeypatch.setattr(node_watch, "HOLD_S_MAX", 0.01)
    monkeypatch.setattr(node_watch, "WORK_S_MAX", NEVER_S)
    chain.stuck.faults.on("*", Ignore())
    async with registry_on(chain, chain.good, chain.stuck) as registry, asyncio.timeout(PATIENCE_S):
        assert await registry.get(1)


async def test_spare_nodes_are_rarely_asked_while_the_node_keeps_pace(chain):
    async with registry_on(chain, chain.good, chain.stuck) as registry:
        assert not await problems_after(chain, registry, 900)
    assert chain.stuck.faults.asked.count("state_queryStorageAt") == 2


async def test_the_last_node_is_used_while_behind_but_denies_no_twin(chain):
    later_twin(chain)
    async with registry_on(chain, chain.good, chain.stuck) as registry:
        assert await registry.get(2)
        chain.good.faults.on("*", Fail(-32000, "busy"))
        assert await registry.get(1)
        with pytest.raises(ChainUnavailable, match="may lack this twin"):
            await registry.get(2)
        assert "is behind" in await problems_after(chain, registry, 30)
        chain.good.faults.clear()
        assert not await problems_after(chain, registry, 15)
        assert await registry.get(2)


async def test_a_single_node_that_stalls_or_catches_up_is_a_problem(chain):
    async with registry_on(chain, chain.stuck) as registry:
        assert not await problems_after(chain, registry, 120)
        assert "no new blocks" in await problems_after(chain, registry, 15)
    async with registry_on(chain, chain.good) as registry:
        chain.good.now_ms = lambda: chain.now_s * 100_000
        assert "catching up" in await problems_after(chain, registry, 60)


async def test_an_idle_process_notices_a_lasting_outage_and_its_end(chain):
    async with registry_on(chain, chain.good) as registry:
        chain.good.faults.on("*", Fail(-32000, "busy"))
        assert not await problems_after(chain, registry, 30)
        registry._watch._pace = node_watch.Pace(0, 0.01, 600)
        watching = asyncio.ensure_future(anext(registry.watch()))
        chain.now_s += 15
        await until(lambda: list(registry.problems()))
        chain.good.faults.clear()
        await until(lambda: not list(registry.problems()))
        await end_tasks([watching])


@pytest.fixture
def gone_back(chain):
    """The lagging node is no development node, and lacks a transfer and a new twin."""
    chain.stuck.faults.on("system_chainType", Fail(-32601, "no such method"))
    later_twin(chain)
    chain.good.transfer_twin(1, b"\7" * 32)


@pytest.mark.usefixtures("gone_back")
async def test_the_only_node_does_not_undo_what_was_read_before_it_went_back(chain):
    async with registry_on(chain, chain.good) as registry:
        cached = CachedRegistry(registry)
        twins = [await cached.get(1), await cached.get(2)]
        registry._reads, reads = registry._connect([chain.stuck.url]), registry._reads
        await reads.close()
        chain.good.faults.on("*", Fail(-32000, "busy"))
        cached.expire_all()
        assert [await cached.get(1), await cached.get(2)] == twins
        assert "is behind" in await problems_after(chain, registry, 30)


@pytest.mark.usefixtures("gone_back")
async def test_a_node_is_behind_what_the_last_run_saw(chain):
    table = MemoryPinTable()
    async with registry_on(chain, chain.good) as registry:
        registry.memory = ChainMemory(table)
        assert await registry.get(2)
    async with registry_on(chain, chain.stuck) as registry:
        registry.memory = ChainMemory(table)
        with pytest.raises(ChainUnavailable, match="is behind"):
            await registry.get(2)
        with pytest.raises(ChainUnavailable, match="is behind"):
            await registry.get_by_account(chain.owner.account)
        assert await CachedRegistry(registry).get(1), "nothing newer is known of it"
        chain.stuck.faults.clear()
        chain.now_s += 15
        assert await registry.get(2) is None, "a development chain may be reset"


async def test_the_stored_block_time_is_never_in_the_future_and_holds_if_the_clock_goes_back(monkeypatch):
    table = MemoryPinTable()
    monkeypatch.setattr(chain_memory, "time", SimpleNamespace(monotonic=time.monotonic, time=lambda: 5000))
    await ChainMemory(table).newest_s("genesis", 9000)
    monkeypatch.setattr(chain_memory, "time", SimpleNamespace(monotonic=time.monotonic, time=lambda: 100))
    assert await ChainMemory(table).newest_s("genesis", 1000) == 5000
    assert await ChainMemory(table).newest_s("genesis", 2000) == 5000


@pytest.mark.usefixtures("gone_back")
async def test_a_node_is_behind_the_records_of_a_run_that_stored_no_block_time(chain):
    table = MemoryPinTable()
    started_s = time.time()

    async def age_s(twin_id):
        return time.time() - started_s + 60

    for _ in range(2):
        async with registry_on(chain, chain.stuck) as registry:
            registry.memory = ChainMemory(table)
            registry.compare_with_cache(age_s)
            for twin_id in (1, 2):
                with pytest.raises(ChainUnavailable, match="is behind"):
                    await registry.get(twin_id)
