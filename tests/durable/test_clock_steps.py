"""A step of the gateway's clock does not change the time that is left to a durable message."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from rmb_peer.durable import keys
from rmb_peer.durable.backlog import find_message
from rmb_peer.queues.keys import EXPIRY_CLOCK, lease_list
from rmb_peer.queues.scripts import with_constants
from rmb_peer.store.heartbeats import FILE_STATE
from tests.durable.test_local_programs import DAY_S, Site
from tests.durable.test_local_programs import site as site

pytestmark = pytest.mark.asyncio(loop_scope="session")

YEAR_S = 365 * DAY_S
SetClock = Callable[[int], None]


@pytest.fixture
def set_clock(monkeypatch: pytest.MonkeyPatch) -> SetClock:
    real = time.time
    return lambda ahead_s: monkeypatch.setattr(time, "time", lambda: real() + ahead_s)


async def days_left(site: Site, uid: str) -> int:
    await site.local.queue.follow_clock()
    (waiting,) = await find_message(site.redis.execute_command, uid)
    return round((waiting.deadline_s - time.time()) / DAY_S)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("wrong_s", [-YEAR_S, YEAR_S])
async def test_a_correction_leaves_keep_as_it_was(site: Site, set_clock: SetClock, wrong_s: int, restarts: bool):
    set_clock(wrong_s)
    uid = await site.send()
    set_clock(0)
    if restarts:
        site.start({})
    assert await days_left(site, uid) == 1


async def test_the_time_for_which_the_machine_was_off_counts(site: Site, set_clock, monkeypatch, tmp_path: Path):
    earlier = await site.send()
    monkeypatch.setattr("rmb_peer.durable.clock_steps.BOOT_ID", tmp_path / "none")
    site.start({})  # with the time of its shutdown
    later = await site.send()
    set_clock(3 * DAY_S)
    assert (await days_left(site, earlier), await days_left(site, later)) == (-2, 1)


async def test_a_suspension_counts(site: Site, set_clock: SetClock, monkeypatch: pytest.MonkeyPatch):
    uid, real = await site.send(), time.clock_gettime
    monkeypatch.setattr(time, "clock_gettime", lambda clock: real(clock) + 3 * DAY_S)
    set_clock(3 * DAY_S)
    assert await days_left(site, uid) == -2


async def test_a_cancelled_message_stays_cancelled(site: Site, set_clock: SetClock):
    await site.send()
    queue = site.local.queue
    await queue.stop(ids := await queue.first("7"), keys.WITHDRAWN_SCORE)
    set_clock(YEAR_S)
    await queue.follow_clock()
    assert await queue.withdrawn() == ids


async def test_a_delivered_message_is_still_awaited_with_its_copy(site: Site, set_clock: SetClock):
    await site.send(one_way=True)
    await site.conclude()
    set_clock(YEAR_S)
    await site.local.queue.follow_clock()
    assert await site.local.outcomes.sweep(time.time()) == 0
    assert await site.local.outcomes.sweep(time.time() + 3 * DAY_S) == 2


async def test_a_received_message_still_reaches_its_worker(site: Site, set_clock: SetClock):
    await site.receive("u")
    set_clock(YEAR_S)
    await site.redis.set(EXPIRY_CLOCK, YEAR_S)
    await site.local.queue.follow_clock()
    assert await site.local.reports.sweep(time.time()) == 0
    source = FILE_STATE + with_constants("expiry.lua", "requeued.lua", "worker.lua")
    assert await site.redis.eval(source, 1, lease_list("w", "1", "x"), "take", 60)
    assert await site.local.reports.sweep(time.time() + DAY_S) == 1
