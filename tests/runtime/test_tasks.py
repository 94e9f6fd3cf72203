"""Tasks end for certain, and a group that is stopped on purpose raises nothing."""

import asyncio

import pytest

from rmb_peer.runtime.concurrency.tasks import Stopped, end_tasks, finish, until_stopped
from tests.support.waiting import PATIENCE_S


async def test_work_may_begin_while_everything_ends() -> None:
    """Parts have tasks of their own, which hear of the end later, and may ask for a look-up in that moment."""
    waiting, came = asyncio.Event(), asyncio.Event()
    ended: list[str] = []

    async def look_up() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append("look-up")

    async with until_stopped() as tasks:

        async def receive() -> None:
            try:
                waiting.set()
                await came.wait()
                tasks.create_task(look_up())
                await asyncio.Event().wait()
            finally:
                ended.append("receive")

        async def part() -> None:
            async with asyncio.TaskGroup() as parts:
                parts.create_task(receive())

        tasks.create_task(part())
        await waiting.wait()
        came.set()
        raise Stopped
    assert "receive" in ended


async def test_a_task_that_swallows_a_cancellation_ends_all_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some libraries swallow one; it is asked again until it is gone."""
    monkeypatch.setattr("rmb_peer.runtime.concurrency.tasks.AGAIN_S", 0.001)
    swallowed = 0

    async def stubborn() -> None:
        nonlocal swallowed
        while swallowed < 3:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                swallowed += 1
        await asyncio.Event().wait()

    async def plain() -> None:
        await asyncio.Event().wait()

    async def done() -> None:
        return

    tasks = [asyncio.create_task(work()) for work in (stubborn, plain, done)]
    await asyncio.sleep(0)
    await asyncio.wait_for(end_tasks(tasks), PATIENCE_S)
    assert swallowed == 3
    assert [task.cancelled() for task in tasks] == [True, True, False]
    await end_tasks([])


@pytest.mark.parametrize(("grace_s", "is_finished"), [(3600, True), (0, False)])
async def test_cancelled_work_may_finish_within_its_grace(grace_s, is_finished):
    finished = asyncio.Event()

    async def work():
        for _ in range(10):
            caller.cancel()
            await asyncio.sleep(0)
        finished.set()

    caller = asyncio.create_task(finish(work(), grace_s))
    await asyncio.wait([caller])
    assert caller.cancelled()
    assert finished.is_set() == is_finished
