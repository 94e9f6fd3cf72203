"""Messages that a reader does not want neither count as skipped nor block a queue. Lost ones do count."""

import pytest

from rmb_peer.bridges.core.requests import MessagesRequest, share_digest
from rmb_peer.bridges.core.start import ALL, NEW
from rmb_peer.bridges.messages.stream_commands import rewind
from rmb_peer.bridges.nats import durable as durable_module
from tests.bridges.nats.test_durable import until_left
from tests.bridges.test_changed_filters import running
from tests.bridges.test_changed_filters import sites as sites
from tests.support.bridges import NETWORK
from tests.support.waiting import until

pytestmark = pytest.mark.slow
in_a_queue = pytest.mark.parametrize("sites", ["workqueue"], indirect=True)


async def configure(sites, **changes):
    api = sites.there.connection.api
    await api("STREAM.UPDATE.S", (await api("STREAM.INFO.S"))["config"] | changes)


async def remove(sites, subject):
    await sites.there.connection.api("STREAM.PURGE.S", {"filter": subject})


async def skipped_after(sites, follower, *waiting):
    """Return the count once a later response is stored, and so the earlier ones are counted."""
    await sites.take(*waiting)
    await sites.say("a-last")
    await sites.take("a-last")
    return follower.skipped()["total"]


@pytest.mark.release
async def test_other_subjects_that_expire_are_not_skipped_but_wanted_ones_are(sites):
    await configure(sites, max_msgs=2)
    async with sites.following("s.a") as follower:
        await sites.say("a0")
        await sites.take("a0")
        await sites.say(*"bbbbb")
        await until(lambda: follower.copies["S"].confirmed == 6)
    async with sites.following("s.a") as follower:
        assert await skipped_after(sites, follower) == 0
    await sites.say("a1", "a2", "a3")
    async with sites.following("s.a") as follower:
        assert await skipped_after(sites, follower, "a2", "a3") == 1
        assert follower.copies["S"].recently_missed == 1
    async with sites.following("s.a") as follower:
        assert await skipped_after(sites, follower) == 1
        copy = follower.copies["S"]
        assert copy.recently_missed == 1
        copy.progress.missed_at_s -= 86_400
        assert not copy.recently_missed


@in_a_queue
async def test_the_jobs_of_a_local_worker_are_not_skipped(sites):
    await configure(sites, max_msgs=100, max_age=3600 * 10**9)
    async with running(sites.durable("s.a")):
        async with sites.following("s.a") as follower:
            assert await skipped_after(sites, follower) == 0
            await until_left(sites.there.connection, 0)
        await sites.say("b", "a1", "b", "a2", "b")
        await remove(sites, "s.b")
        async with sites.following("s.a") as follower:
            assert await skipped_after(sites, follower, "a1", "a2") == 0


@pytest.mark.ci_rows("age-workqueue")
@in_a_queue
@pytest.mark.parametrize("cause", ["purge", "earlier purge", "size", "age"])
async def test_jobs_that_a_durable_queue_has_lost_are_skipped(sites, cause, monkeypatch):
    monkeypatch.setattr(durable_module, "ACK_WAIT_S", 0.1 if cause == "earlier purge" else 10)
    async with running(sites.durable("s.a")), sites.following("s.a") as follower:
        await skipped_after(sites, follower)
        await until_left(sites.there.connection, 0)
    await sites.say("a1", "a2")
    if cause == "size":
        await configure(sites, max_msgs=1)
        await sites.say("b")
    if cause == "age":
        await configure(sites, max_age=10**8, duplicate_window=10**8)
        await until_left(sites.there.connection, 0)
    async with running(sites.durable("s.a")) as durable:
        if "purge" in cause:
            await until(lambda: len(durable._held) == 2)
            await remove(sites, "s.a")
            await until(lambda: cause == "purge" or not durable.waiting)
        async with sites.following("s.a") as follower:
            await until(lambda: follower.skipped()["total"], equals=2)
            assert follower.copies["S"].recently_missed == 2


@pytest.mark.release
@in_a_queue
async def test_a_queue_drains_behind_more_old_jobs_than_nats_leaves_unacknowledged(sites, monkeypatch):
    monkeypatch.setattr(durable_module, "ACK_WAIT_S", 0.5)
    old = ["a"] * 1100
    await sites.say(*old)
    async with sites.following("s.>", start=NEW) as follower:
        for _ in ("start", "restart"):
            async with running(sites.durable("s.>")) as durable:
                assert await skipped_after(sites, follower) == 0
                await until_left(sites.there.connection, len(old))
                assert "stays queued" in durable.passed_over
                assert not durable.last_error
        async with running(sites.durable("s.>")) as durable:
            await until(lambda: durable.passed_over)
            await rewind(follower, "S", ALL)
            await sites.take(*old)
            await until_left(sites.there.connection, 0)
            assert not durable.passed_over


@pytest.mark.ci_rows("the bridge-workqueue")
@in_a_queue
@pytest.mark.parametrize("limited_by", ["the bridge", "the stream"])
async def test_too_many_old_jobs_are_an_error_until_they_are_removed(sites, limited_by, monkeypatch):
    monkeypatch.setattr(durable_module, "ACK_WAIT_S", 0.2)
    if limited_by == "the bridge":
        monkeypatch.setattr(durable_module, "PASSED_MAX", 2)
    else:
        await configure(sites, consumer_limits={"max_ack_pending": 2})
    await sites.say(*"bbb")
    async with running(sites.durable("s.>")) as durable, sites.following("s.>", start=NEW):
        await until(lambda: "cannot drain" in durable.last_error)
        await remove(sites, "s.b")
        await until(lambda: not (durable.last_error or durable.passed_over))


@in_a_queue
async def test_the_confirmation_from_before_a_rewind_removes_no_old_job(sites, monkeypatch):
    monkeypatch.setattr(durable_module, "ACK_WAIT_S", 0.5)
    await sites.say(*"bbb")
    async with running(sites.durable("s.>")) as durable:
        async with sites.following("s.>", start=NEW):
            await until(lambda: durable.passed_over)
        rewound = MessagesRequest(NETWORK, sites.there.author, ("s.>",), "S", share_digest=share_digest(()))
        await sites.there.server.answer(2, rewound.to_bytes())
        await until(lambda: not durable.passed_over)
        assert durable.waiting == 3
