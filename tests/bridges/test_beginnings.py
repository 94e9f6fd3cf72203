"""Where a subscription without a saved position begins."""

import time

import pytest

from rmb_peer.bridges.configuration.subscription import Publication, Subscription
from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.start import NEW, Start
from rmb_peer.bridges.nats.target import Target
from tests.bridges.test_changed_filters import running
from tests.bridges.test_changed_filters import sites as sites
from tests.support.bridges import new_follower
from tests.support.nats import make_stream
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def copied_through(sites, follower, sequence):
    await until(lambda: follower.copies["S"].confirmed >= sequence)
    return [one.payload.decode() for one in await sites.here.stored("T")]


async def copy_as_rhio(sites, *words, author=None):
    headers = {"X-Rhio-PublicKey": (author or sites.there.author).hex(), "X-Rhio-Signature": "ab" * 64}
    client = await sites.here.connection.client()
    for word in words:
        await client.request(f"s.{word[0]}", word.encode(), timeout=30, headers=headers)


async def test_after_the_loss_of_its_positions_it_continues_at_the_oldest_copy(sites):
    await sites.say("b0", "a1", "a2", "a3")
    async with sites.following("s.a") as follower:
        await copied_through(sites, follower, 4)
    await sites.here.connection.api("STREAM.PURGE.T", {"keep": 1})
    sites.saved.clear()
    await sites.say("a4")
    async with sites.following("s.a") as follower:
        assert await copied_through(sites, follower, 5) == ["a3", "a4"]
        assert sites.published() == 1
    async with sites.following("s.b") as follower:
        assert await copied_through(sites, follower, 1) == ["a3", "a4", "b0"]


async def test_the_oldest_job_in_a_queue_does_not_prove_that_earlier_ones_were_copied(sites):
    await sites.here.connection.api("STREAM.DELETE.T")
    await make_stream(sites.here.connection, "T", "s.>", retention="workqueue")
    await sites.say("a1", "a2")
    async with sites.following("s.a") as follower:
        await until(lambda: follower.copies["S"].confirmed >= 2)
    await sites.here.connection.api("STREAM.PURGE.T", {"keep": 1})
    sites.saved.clear()
    await sites.say("a3")
    async with sites.following("s.a") as follower:
        await until(lambda: follower.copies["S"].confirmed >= 3)
        assert sites.published() == 2


async def test_each_copy_by_rhio_stands_for_one_earlier_message(sites):
    await sites.say("a0", "a1", "a0", "a2")
    await copy_as_rhio(sites, "a2", "a0", "a9")
    await copy_as_rhio(sites, "a1", author=bytes(32))
    await sites.say("a9")
    async with sites.following("s.a") as follower:
        assert (await copied_through(sites, follower, 5))[4:] == ["a1", "a0", "a9"]
    assert follower.counts["may be repeated"] == 1


async def test_copies_by_rhio_still_count_after_a_restart(sites):
    await sites.say("a0", "a1")
    await copy_as_rhio(sites, "a0", "a1")
    async with sites.following("s.a") as follower:
        await copied_through(sites, follower, 2)
        async with follower.paused("S") as copy:
            copy.progress.position = Position(copy.progress.position.incarnation_ns, 1)
            copy.progress.follows_rhio = True
            interrupted = copy.progress.to_text()
    sites.saved[follower.subscription.position_name("S")] = interrupted
    async with sites.following("s.a") as follower:
        assert await copied_through(sites, follower, 2) == ["a0", "a1"]


async def test_a_stream_that_is_published_later_begins_when_the_subscription_began(sites):
    source = sites.there.connection
    await make_stream(source, "LATER", "later.>")
    await source.request("later.a", b"before")
    options = {"start": NEW, "targets": {"*.a": "s.*"}}
    async with sites.following("*.a", **options):
        await source.request("later.a", b"since")
    sites.there.server.publications = [Publication("later.>", "LATER", frozenset({2}))]
    async with sites.following("*.a", **options):
        await source.request("later.a", b"live")
        await sites.take("since", "live")


async def test_a_new_copy_in_the_same_stream_has_the_history(sites):
    await sites.say("a0")
    async with sites.following("s.a") as follower:
        await copied_through(sites, follower, 1)
    async with sites.following("s.>", targets={"s.>": "s.new.>"}) as follower:
        assert await copied_through(sites, follower, 1) == ["a0", "a0"]


async def test_a_start_sequence_beyond_the_end_is_awaited(sites):
    async with sites.following("s.a", start=Start(sequence=3)) as follower:
        await sites.say("a1", "a2", "a3")
        assert await copied_through(sites, follower, 3) == ["a3"]


async def test_a_start_time_in_the_future_leaves_no_position(sites):
    async with sites.following("s.a", start=Start(time_ns=time.time_ns() + 10**15)) as follower:
        assert not follower.copies["S"].progress.is_used


async def test_a_target_that_has_dropped_copies_by_rhio_needs_a_start(sites):
    await sites.say("a0", "a1", "a2", "a3")
    await copy_as_rhio(sites, "a0", "a1", "a2")
    await sites.here.connection.api("STREAM.PURGE.T", {"keep": 2})
    subscription = Subscription(sites.there.author, (1,), "s.a")
    async with running(new_follower(subscription, sites.ask, Target(sites.here.connection), sites.saved)) as follower:
        await until(lambda: follower.counts["failed"] > 1)
        assert "set `start`" in follower.last_error
    async with sites.following("s.a", start=Start(sequence=4)) as follower:
        assert await copied_through(sites, follower, 4) == ["a1", "a2", "a3"]
