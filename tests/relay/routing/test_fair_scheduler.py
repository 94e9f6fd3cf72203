"""Busy senders take turns."""

import asyncio

from relay.routing.fair_scheduler import CROWD, LONG_TURN, SHORT_TURN, UNSTORED_MAX, FairScheduler
from rmb_peer.runtime.concurrency.tasks import end_tasks


async def test_one_sender_has_long_turns_whatever_the_store_does():
    turns = FairScheduler()
    assert [await turns.take(lambda: 1000) for _ in range(3)] == [LONG_TURN] * 3


async def test_a_crowd_goes_round_and_others_come_in_between():
    turns, seen = FairScheduler(), []

    async def flood(name):
        while True:
            seen.append((name, await turns.take(lambda: 0)))

    crowd = [asyncio.create_task(flood(name)) for name in range(50)]
    while (before := len(seen)) < 100:
        await asyncio.sleep(0)
        assert len(seen) <= before + 1
    await end_tasks(crowd)
    assert seen[:100] == [(name, SHORT_TURN) for name in range(50)] * 2


async def test_a_crowd_waits_for_the_store(monkeypatch):
    monkeypatch.setattr("relay.routing.fair_scheduler.LOOKS_MAX", 100_000)
    turns, unstored = FairScheduler(), UNSTORED_MAX
    crowd = [asyncio.create_task(turns.take(lambda: unstored)) for _ in range(CROWD)]
    for _ in range(100):
        await asyncio.sleep(0)
    assert not any(task.done() for task in crowd)
    unstored -= 1
    assert (await asyncio.gather(*crowd))[0] == SHORT_TURN


async def test_neither_a_slow_store_nor_one_who_leaves_stops_the_line():
    turns = FairScheduler()
    crowd = [asyncio.create_task(turns.take(lambda: 1000)) for _ in range(CROWD + 2)]
    await asyncio.sleep(0)
    await end_tasks(crowd[:2])
    assert await asyncio.gather(*crowd[2:]) == [SHORT_TURN] + [LONG_TURN] * (CROWD - 1)
