"""Two subscriptions that give a work queue the same jobs are rejected, and removing either repeats no job."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core import confirmations
from rmb_peer.bridges.core.requests import MessagesRequest
from rmb_peer.bridges.messages import subscriber
from rmb_peer.bridges.nats.durable import Durable
from tests.bridges.test_changed_filters import running
from tests.bridges.test_target_limits import sites as sites
from tests.bridges.test_target_limits import state_of
from tests.support.nats import make_stream
from tests.support.waiting import until

pytestmark = pytest.mark.slow

HOT = {"subject": "s.hot", "target-subject": "s.urgent"}


@asynccontextmanager
async def before_the_upgrade(sites, wide):
    """Run both subscriptions as 0.11.0 did, while the link holds back the one that sorts last."""
    ask = sites.here.ask
    is_held = asyncio.Event()

    async def only_the_first(twin, command, payload, timeout_s):
        request = MessagesRequest.from_bytes(payload)
        if request.stream and request.filters == ("s.hot",):
            is_held.set()
            await asyncio.Event().wait()
        return await ask(twin, command, payload, timeout_s)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subscriber, "why_rejected", lambda *_, **__: asyncio.sleep(0, ""))
        patch.setattr(sites.here, "ask", only_the_first)
        async with sites.following(wide, HOT):
            await until(is_held.is_set)
            yield


async def send(sites, *numbers):
    for number in numbers:
        await sites.there.connection.request("s.hot", b"%d" % number)


async def are_rejected(sites):
    await until(lambda: all("remove one" in error for error in sites.each("last_error")))
    assert list(sites.problems()) == ["subscription_failing"]


async def finish(sites, entry, last):
    async def position():
        await sites.work()
        return sites.each("positions")

    before = (await state_of(sites.here.connection))["last_seq"]
    async with sites.following(entry):
        await until(position, equals=[{"S": last}])
        await until(sites.problems, equals={})
        added = (await state_of(sites.here.connection))["last_seq"] - before
        assert sites.each("counts")[0]["stored"] == added  # NATS drops a repeat only within its duplicate window
    return await sites.work()


@pytest.mark.ci_rows("kept1")
@pytest.mark.parametrize("kept", [{}, HOT])
async def test_no_waiting_job_runs_twice_after_one_subscription_is_removed(sites, kept):
    await sites.offer(["s.hot"])
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue", discard="new", max_msgs=2)
    await finish(sites, HOT, 1)
    await send(sites, 1, 2)
    async with before_the_upgrade(sites, {"start": "2"}):
        await until(sites.work, equals=[0, 1, 2])
        await send(sites, 3, 4, 5, 6)
        await until(lambda: sites.each("blocked")[0])
    async with sites.following({"start": "2"}, HOT):
        await sites.work()
        await are_rejected(sites)
        assert await sites.work() == [0, 1, 2, 3, 4]
    assert await finish(sites, kept, 7) == list(range(7))


@pytest.mark.release
@pytest.mark.parametrize("is_dated", [True, False])
async def test_the_jobs_before_the_start_of_the_removed_subscription_are_copied(sites, is_dated):
    await sites.offer(["s.hot"])
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue")
    await finish(sites, HOT, 1)
    await send(sites, 1)
    await sites.there.connection.request("s.cold", b"-1")
    if not is_dated:  # the publisher cannot say when the message before the start was written
        await sites.there.connection.api("STREAM.MSG.DELETE.S", {"seq": 3, "no_erase": True})
    async with before_the_upgrade(sites, {"start": "new"}):
        await until(lambda: sites.each("positions")[0], equals={"S": 3})
        await send(sites, 2)
        await until(sites.work, equals=[0, 2])
    await send(sites, 3)
    assert await finish(sites, HOT, 5) == [0, 2, 1, 3]


@pytest.mark.release
async def test_an_added_subscription_continues_where_the_removed_one_has_stopped(sites):
    await sites.offer(["s.hot", "s.cold", "s.hot"])
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue")
    await finish(sites, HOT, 3)
    await send(sites, 3)
    async with sites.following({}, HOT):
        await are_rejected(sites)
    assert await finish(sites, {}, 4) == [0, 2, 1, 3]


@pytest.mark.release
async def test_a_queue_that_is_created_later_gets_no_job_either(sites):
    await sites.offer([])
    async with sites.following({}, HOT):
        await until(lambda: all(sites.each("positions")))
        await make_stream(sites.here.connection, "T", "s.>", retention="workqueue")
        await send(sites, 0)
        await until(lambda: all(counts.get("failed") for counts in sites.each("counts")))
        await are_rejected(sites)
    assert (await state_of(sites.here.connection))["last_seq"] == 0


@pytest.mark.release
@pytest.mark.parametrize("kept", [{}, HOT])
async def test_a_source_queue_keeps_its_jobs_until_one_subscription_is_removed(sites, monkeypatch, kept):
    monkeypatch.setattr(subscriber, "WAIT_S", 0.05)
    source = sites.there.connection
    await sites.offer(["s.hot"], retention="workqueue")
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue")
    offered = Publication("s.>", "S", frozenset({2}), durable=True)
    server = sites.there.publish(offered)
    server.durables = {offered: Durable(source, server.author, "S", "s.>", [2], server.deliveries("S"))}

    async def left():
        return (await state_of(source, "S"))["messages"]

    async with running(*server.durables.values()):
        async with before_the_upgrade(sites, {}):
            await until(sites.work, equals=[0])
        await send(sites, 1, 2)
        async with sites.following({}, HOT):
            await are_rejected(sites)
        assert await left() == 3
        monkeypatch.setattr(confirmations, "EXPIRE_S", 2)  # until then, the publisher awaits the removed one
        async with sites.following(kept):
            await until(left, equals=0)
            assert sites.each("counts")[0]["stored"] == 2
    assert await sites.work() == [0, 1, 2]


@pytest.mark.release
async def test_no_job_runs_twice_after_a_filter_is_narrowed(sites):
    await sites.offer(["s.hot", "s.cold"])
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue")
    async with before_the_upgrade(sites, {}):
        await until(sites.work, equals=[0, 1])
    await send(sites, 2)
    async with sites.following({"subject": "s.cold"}, HOT):
        await until(lambda: sites.each("positions"), equals=[{"S": 3}] * 2)
        assert sum(counts.get("stored", 0) for counts in sites.each("counts")) == 1
    assert await sites.work() == [0, 1, 2]
