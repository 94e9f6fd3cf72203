"""Two subscriptions that map a job to different subjects of one work queue store it once, wherever each begins."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest

from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.messages import shared_jobs
from tests.bridges.test_target_limits import HOT, signed
from tests.bridges.test_target_limits import sites as sites
from tests.support.nats import make_stream
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("start", "is_dated"), [("new", True), ("new", False), ("4", False), ("9", True)])
async def test_a_job_from_before_the_start_of_an_added_subscription_is_stored(sites, start, is_dated):
    source = sites.there.connection
    await sites.offer(["s.hot"])
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue")
    async with sites.following(HOT):
        await until(sites.work, equals=[0])
    await source.request("s.hot", b"1")
    await source.request("s.cold", b"-1")
    if not is_dated:  # the publisher cannot say when the message before the start was written
        await source.api("STREAM.MSG.DELETE.S", {"seq": 3, "no_erase": True})
    async with sites.following({"start": start}, HOT):
        await until(sites.work, equals=[0, 1])
        await until(lambda: not any(sites.each("last_error")))
    await source.request("s.hot", b"2")
    async with sites.following({"start": start}, HOT):
        await until(lambda: sites.each("positions")[1], equals={"S": 4})
        assert await sites.work() == [0, 1, 2]


async def test_a_subscription_that_is_far_behind_still_gets_the_jobs_before_the_others_start(sites):
    await sites.offer(["s.hot", "s.cold"])
    await sites.there.connection.api("STREAM.MSG.DELETE.S", {"seq": 2, "no_erase": True})
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue")
    async with sites.following({"start": "new"}, HOT | {"start": "9"}):
        await until(lambda: sites.each("positions")[0], equals={"S": 2})
    await sites.there.connection.request("s.hot", b"2")
    async with sites.following({"start": "new"}, HOT):
        await until(lambda: sites.each("positions"), equals=[{"S": 3}] * 2)
        assert sorted(await sites.work()) == [0, 2]


async def test_a_subscription_passes_the_jobs_that_the_other_has_stored_in_a_full_queue(sites):
    await sites.offer(["s.hot"] * 5)
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue", discard="new", max_msgs=3)
    async with sites.following({}, HOT):
        await until(lambda: [one.get("S") for one in sites.each("positions")], equals=[3, 3])
    async with sites.following(HOT):
        await until(sites.work, equals=[0, 1, 2, 3, 4])


async def test_a_slowly_advancing_subscription_does_not_keep_the_other_from_saving_its_position(monkeypatch):
    monkeypatch.setattr(shared_jobs, "_PAUSES_S", (0, 0))
    monkeypatch.setattr(shared_jobs, "_other_writers", lambda *_: asyncio.sleep(0, ["s.>"]))
    looks = itertools.count()

    def progress_of(subject, stream):
        return Progress(Position(1, next(looks) // 2))  # each job needs one pause

    jobs = [signed(number, "s.hot")[0] for number in range(1, 10)]
    target = SimpleNamespace(expire_routes=lambda count: asyncio.sleep(0))
    own, behind = await shared_jobs.own_jobs(jobs, SimpleNamespace(overlapping=["s.>"]), target, progress_of)
    assert (own, behind and behind.record) == ((), jobs[1])
