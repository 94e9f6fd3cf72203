"""Nothing happens to a request before its record is stored."""

import asyncio

import pytest

from rmb_peer.endpoint.drafts import SendBarrier
from rmb_peer.gateway.sending import outbound
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.gateways import running_node
from tests.support.scripted_relay import scripted_relay


async def turns(count: int = 50) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def test_nothing_leaves_before_it_is_written_down() -> None:
    async with scripted_relay() as relay, running_node(MemoryRegistry(), [relay.url]) as a:
        pause = a.pause_before("remember")
        a.request(a.twin.id, cmd="rmb.version")
        await pause.reached.wait()
        await turns()
        assert a.journal.counts == {"taken": 1}
        assert a.pool.idle
        pause.over.set()
        await a.popped("my-ret")


async def test_nobody_is_told_before_it_is_written_down() -> None:
    """An error ends a destination, so it has to be known by then that somebody waits for it."""
    async with scripted_relay() as relay, running_node(MemoryRegistry(), [relay.url]) as a:
        pause = a.pause_before("remember")
        a.request(4711)
        await pause.reached.wait()
        await turns()  # the registry, which is in memory, answers meanwhile
        await a.writer.flush()
        assert not a.database.entries("my-ret")
        pause.over.set()
        assert (await a.popped("my-ret"))["err"] is not None
        await a.until_idle()
        assert not a.database.entries("my-ret")


async def test_more_destinations_than_there_is_room_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """Further copies are made only when earlier ones have ended."""
    monkeypatch.setattr(outbound, "IN_FLIGHT_ENTRIES_MAX", 3)
    held = []
    async with scripted_relay() as relay, running_node(MemoryRegistry(), [relay.url]) as a:
        with monkeypatch.context() as patch:
            patch.setattr(a.pool, "send", held.append)
            a.request(*[a.twin.id] * 10, cmd="rmb.version")
            await a.until(lambda: len(held) >= 3)
            await turns()
        assert a.outbound.in_flight == len(held) == 3
        for envelope in held:
            a.pool.send(envelope)
        for _ in range(10):
            await a.popped("my-ret")


def test_a_hold_keeps_the_order() -> None:
    """What was held happens first, and what comes after the release at once."""
    done: list[int] = []
    hold = SendBarrier()
    hold.then(lambda: done.append(1))
    hold.then(lambda: done.append(2))
    assert not done
    hold.release()
    hold.then(lambda: done.append(3))
    hold.release()
    assert done == [1, 2, 3]
