"""The correction of a gateway's clock does not change the time that is left to a durable message."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from rmb_peer.durable import keys
from rmb_peer.durable.backlog import find_message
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


async def test_a_pause_of_a_virtual_machine_counts(site: Site, set_clock: SetClock):
    """It looks like a step. A command must not be delivered after its `keep`, once the clock has been confirmed."""
    before_confirmation = await site.send()
    site.local.queue.clock.is_right = lambda: True
    after_confirmation = await site.send()
    site.local.queue.clock.is_right = lambda: False
    set_clock(3 * DAY_S)
    assert [await days_left(site, uid) for uid in (before_confirmation, after_confirmation)] == [-2, -2]


async def test_a_clock_that_goes_wrong_for_a_while_changes_no_keep(site: Site, set_clock: SetClock):
    clock = site.local.queue.clock
    clock.is_right = lambda: True
    earlier = await site.send()
    clock.is_right = lambda: False
    set_clock(-YEAR_S)
    later = await site.send()
    clock.is_right = lambda: True
    set_clock(0)
    assert [await days_left(site, uid) for uid in (earlier, later)] == [1, 1]


async def test_a_confirmation_outlasts_a_restart_without_a_relay(site: Site, set_clock: SetClock):
    site.local.queue.clock.is_right = lambda: True
    await site.local.queue.follow_clock()
    site.start({})
    uid = await site.send()
    set_clock(3 * DAY_S)
    assert await days_left(site, uid) == -2
