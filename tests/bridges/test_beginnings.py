"""Where a subscription without a saved position begins."""

import time
from dataclasses import replace

import pytest

from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import CopyOptions, Publication, Subscription
from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.start import ALL, NEW, Start
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.setup_check import examine_streams
from rmb_peer.bridges.state.positions import open_positions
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


@pytest.mark.ci_rows("workqueue-start0-1", "limits-start1-3")
@pytest.mark.parametrize(
    ("retention", "start", "kept"),
    [("workqueue", ALL, 1), ("limits", NEW, 3), ("limits", ALL, 1), ("limits", Start(sequence=2), 1)],
)
async def test_after_the_loss_of_its_positions_it_needs_a_start(sites, retention, start, kept):
    await sites.here.connection.api("STREAM.DELETE.T")
    await make_stream(sites.here.connection, "T", "s.>", retention=retention)
    await sites.say("b0", "a1", "a2", "a3")
    async with sites.following("s.a") as follower:
        await until(lambda: follower.copies["S"].confirmed >= 4)
    await sites.here.connection.api("STREAM.PURGE.T", {"keep": kept})
    sites.saved.clear()
    await sites.say("a4")
    by_key = SubscriptionSettings("s.a", "T", author=sites.there.author, options=CopyOptions(start))
    by_twin = replace(by_key, author=None, twin=1)
    login = NatsLogin((sites.here.nats.url,))
    found = await examine_streams(BridgeSettings(nats=login, subscribe=(by_key, by_twin), data=sites.here.folder))
    assert "set `start`" in found[by_key].refusal
    assert "set `start`" in found[by_twin].cautions[0]
    subscription = Subscription(sites.there.author, (1,), "s.a", options=CopyOptions(start))
    async with running(new_follower(subscription, sites.ask, Target(sites.here.connection), sites.saved)) as follower:
        await until(lambda: "set `start`" in follower.last_error)
        assert "message 4 of S" in follower.last_error
        await sites.here.connection.api("STREAM.PURGE.T")  # as workers do
        failed = follower.counts["failed"]
        await until(lambda: follower.counts["failed"] > failed + 1)
        assert not follower.counts["stored"]
    async with sites.following("s.a", start=Start(sequence=5)) as follower:
        await until(lambda: follower.copies["S"].confirmed >= 5)
        assert sites.published() == 1


@pytest.mark.parametrize(("before", "after"), [("s.a", "s.*"), ("s.*", "s.a")])
async def test_the_check_asks_for_no_start_after_an_edit_of_the_filter(sites, before, after):
    await sites.say("b0", "a1", "a2", "a3")
    async with sites.following(before) as follower:
        await until(lambda: follower.copies["S"].confirmed >= 4)
    await sites.here.connection.api("STREAM.PURGE.T", {"keep": 1})
    async with open_positions(None, sites.here.folder) as positions:
        for name, text in (await sites.saved.load_all()).items():
            await positions.save(name, text)
    edited = SubscriptionSettings(after, "T", author=sites.there.author)
    login = NatsLogin((sites.here.nats.url,))
    found = await examine_streams(BridgeSettings(nats=login, subscribe=(edited,), data=sites.here.folder))
    assert (found[edited].refusal, found[edited].cautions) == ("", [])


async def test_only_its_own_copies_make_a_subscription_need_a_start(sites):
    await sites.say("b0", "a1", "a2")
    async with sites.following("s.a") as follower:
        await copied_through(sites, follower, 3)
    await sites.here.connection.api("STREAM.PURGE.T", {"keep": 1})
    sites.saved.clear()
    await sites.say("a3")
    async with sites.following("s.a", start=Start(sequence=3)) as follower:
        assert await copied_through(sites, follower, 4) == ["a2", "a3"]
        assert sites.published() == 1
    async with sites.following("s.b") as follower:
        assert await copied_through(sites, follower, 1) == ["a2", "a3", "b0"]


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
