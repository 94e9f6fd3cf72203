"""What a program still knows of its chain after a quiet time, a restart, or a change of its nodes."""

import asyncio
import socket

import pytest

from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.pin_tables import MemoryPinTable
from rmb_peer.registry.tfchain import worker
from tests.support.chain import needs_chain_data, stand_in_node
from tests.support.chain_client import chain_registry, have_twin, new_identity
from tests.support.waiting import NEVER_S, PATIENCE_S

pytestmark = [pytest.mark.slow, needs_chain_data]


@pytest.fixture
async def node():
    async with stand_in_node() as node:
        have_twin(node, new_identity())
        yield node


@pytest.fixture
def known():
    return KnownTwins(MemoryPinTable(), MemoryPinTable())


async def start_and_read(known, *nodes):
    async with chain_registry(*(node.url for node in nodes)) as registry:
        registry.remember(known)
        await registry.known_twins().check_address()
        return await registry.get(1)


async def test_a_record_serves_in_an_outage_after_a_quiet_week(node):
    now_s = 0
    async with chain_registry(node.url) as registry:
        cached = CachedRegistry(registry, clock=lambda: now_s)
        twin = await cached.get(1)
        now_s += 7 * 86400
        await node.go_away()
        assert await cached.get(1) == twin
        await cached.close()


@pytest.mark.parametrize("has_spare", [False, True])
async def test_an_old_record_serves_once_no_node_accepts_a_connection(node, monkeypatch, has_spare):
    monkeypatch.setattr(worker, "SILENT_S", 0)
    now_s = 0
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = [f"ws://127.0.0.1:{silent.getsockname()[1]}", *[node.url] * has_spare]
        async with chain_registry(*urls, connect_s_max=NEVER_S) as registry:
            cached = CachedRegistry(registry, clock=lambda: now_s, hurry_s=0.01)
            cached._remember(old := Twin(1, b"\7" * 32, frozenset(), None))
            now_s += 2 * 86400
            reading = asyncio.create_task(cached.get(1))
            silent.setblocking(False)
            with (await asyncio.get_running_loop().sock_accept(silent))[0]:
                if has_spare:
                    assert not registry.is_unreachable()
                    monkeypatch.setattr(worker, "SILENT_S", NEVER_S)
                else:
                    await asyncio.wait([reading], timeout=PATIENCE_S)
                    assert reading.done()
                silent.close()
            assert (await reading == old) is not has_spare
            await cached.close()


async def test_pins_hold_at_another_node_of_the_chain(node, known):
    await start_and_read(known, node)
    node.transfer_twin(1, b"\7" * 32)
    async with node.lagging() as second:
        with pytest.raises(TwinChanged):
            await start_and_read(known, second)
        assert await known.under([second.url.replace("ws://", "tfchain:")]).check_address() is None
        await known.accept(1)
        assert (await start_and_read(known, second)).account == b"\7" * 32


async def test_only_the_first_node_can_change_the_chain(node, known):
    async with stand_in_node(name="another") as other, node.lagging() as spare:
        have_twin(other, new_identity())
        twin = await start_and_read(known, node, other)
        await node.go_away()
        with pytest.raises(RegistryUnavailable, match="another chain"):
            await start_and_read(known, node, other)
        assert await start_and_read(known, node, other, spare) == twin
        assert await start_and_read(known, other) != twin
