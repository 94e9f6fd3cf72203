"""Each message is copied once, and leaves its queue only then, while filters, shares and keys change."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from nacl.signing import SigningKey

from rmb_peer.bridges.configuration.settings import SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import CopyOptions, Publication, Subscription, parse_start
from rmb_peer.bridges.core.confirmations import Confirmation, Confirmations
from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.requests import MessagesRequest
from rmb_peer.bridges.core.start import NEW
from rmb_peer.bridges.core.succession import Scope, change_share
from rmb_peer.bridges.identity.earlier_keys import add_earlier_key
from rmb_peer.bridges.messages import subscriber
from rmb_peer.bridges.messages.deliveries import Deliveries, Span
from rmb_peer.bridges.messages.stream_commands import rewind
from rmb_peer.bridges.messages.streams import _Entry
from rmb_peer.bridges.nats.durable import Durable
from rmb_peer.bridges.nats.target import Target
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.bridges.nats.test_durable import until_left
from tests.support.bridges import new_follower, sides
from tests.support.nats import make_stream
from tests.support.scripted_streams import SavedPositions
from tests.support.waiting import until


class Sites:
    """A publisher of the stream S, and a subscriber whose target forgets what `take` has returned."""

    def __init__(self, there, here, is_queue=False):
        self.is_queue = is_queue
        self.there = there
        self.here = here
        self.saved = SavedPositions()
        self.knows_shares = True
        there.publish()

    def share(self, *subjects):
        self.there.server.publications = [Publication(one, "S", frozenset({2}), self.is_queue) for one in subjects]

    async def say(self, *words):
        for word in words:
            await self.there.connection.request(f"s.{word[0]}", word.encode())

    async def ask(self, twin, command, payload, timeout_s):
        if not self.knows_shares:
            payload = replace(MessagesRequest.from_bytes(payload), share_digest=b"").to_bytes()
        return await self.here.ask(twin, command, payload, timeout_s)

    @asynccontextmanager
    async def following(self, *subjects, targets=None, **options):
        wanted = [
            SubscriptionSettings(
                subject=one, stream="T", twin=1, options=CopyOptions(target_subject=(targets or {}).get(one), **options)
            )
            for one in subjects
        ]
        self.followers = []
        for one, left, others in (_Entry.of(one, wanted) for one in wanted):
            subscription = Subscription(self.there.author, (1,), one.subject, None, left, one.options, others)
            target = Target(self.here.connection)
            self.followers.append(new_follower(subscription, self.ask, target, self.saved))
        self.taken = 0
        async with running(*self.followers):
            await until(lambda: not any(one.last_error for one in self.followers))
            yield self.followers[0]

    async def take(self, *words):
        """Assert that exactly these were published. The count includes those that the target dropped as duplicates."""
        self.taken += len(words)
        await self.here.until_stored("T", len(words))
        await until(lambda: self.published() >= self.taken)
        assert sorted(one.payload.decode() for one in await self.here.stored("T")) == sorted(words)
        assert self.published() == self.taken
        await self.here.connection.api("STREAM.PURGE.T")

    def published(self):
        return sum(one.counts["stored"] for one in self.followers)

    def durable(self, subject):
        server = self.there.server
        durable = Durable(self.there.connection, server.author, "S", subject, [2], server.deliveries("S"))
        server.durables = server.durables | {Publication(subject, "S", frozenset({2}), durable=True): durable}
        return durable


@asynccontextmanager
async def running(*workers):
    tasks = [asyncio.create_task(one.run()) for one in workers]
    try:
        yield workers[0]
    finally:
        await end_tasks(tasks)


@pytest.fixture
async def sites(request, tmp_path, monkeypatch):
    monkeypatch.setattr(subscriber, "WAIT_S", 0.05)
    monkeypatch.setattr(subscriber, "RETRY_S_FIRST", 0.01)
    monkeypatch.setattr("rmb_peer.bridges.nats.peeker.LOOK_EVERY_S", 0.02)
    monkeypatch.setattr("rmb_peer.bridges.nats.durable.ACK_EVERY_S", 0.02)
    async with sides(tmp_path) as (there, here):
        retention = getattr(request, "param", "limits")
        await make_stream(there.connection, "S", "s.>", retention=retention)
        await make_stream(here.connection, "T", "s.>")
        made = Sites(there, here, is_queue=retention != "limits")
        made.share("s.>")
        yield made


@pytest.mark.release
async def test_filters_are_widened_narrowed_split_and_merged(sites):
    waiting = []
    for turn, filters in enumerate(("s.a", "s.*", "s.a", "s.b s.c", "s.* s.b", "s.b", "s.a s.b", "s.>")):
        words = [f"{letter}{turn}" for letter in "abc"]
        await sites.say(*words)
        waiting += words
        due = [word for word in waiting if {word[0], "*", ">"} & set(filters)]
        waiting = [word for word in waiting if word not in due]
        async with sites.following(*filters.split()):
            await sites.take(*due)


@pytest.mark.slow
async def test_only_added_subjects_start_at_new(sites):
    await sites.say("a0")
    async with sites.following("s.a", start=NEW):
        await sites.say("a1")
        await sites.take("a1")
    await sites.say("b2", "a2")
    async with sites.following("s.*", start=NEW):
        await sites.say("b3")
        await sites.take("a2", "b3")


@pytest.mark.slow
async def test_a_share_grows_shrinks_and_grows_again(sites):
    sites.share("s.a")
    await sites.say("b0", "a0")
    async with sites.following("s.>") as follower:
        await sites.take("a0")
        sites.share("s.a", "s.b")
        await sites.take("b0")
        sites.share("s.b")
        await until(lambda: follower.copies["S"].progress.coverage.share == ("s.b",))
        await sites.say("a1", "b1")
        await sites.take("b1")
    sites.share("s.>")
    await sites.say("c2")
    async with sites.following("s.>"):
        await sites.take("a1", "c2")


@pytest.mark.slow
async def test_overlapping_subscriptions_fill_each_target_subject(sites):
    await sites.say("a0", "b0")
    async with sites.following("s.>"):
        await sites.here.until_stored("T", 2)
    async with sites.following("s.>", "s.a", targets={"s.a": "s.second"}):
        await sites.here.until_stored("T", 3)
    assert [one.subject for one in await sites.here.stored("T")] == ["s.a", "s.b", "s.second"]


@pytest.mark.ci_rows("True")
@pytest.mark.slow
@pytest.mark.parametrize("has_record", [True, False])
async def test_the_position_outlives_the_publishers_key(sites, has_record):
    await sites.say("a0")
    async with sites.following("s.a"):
        await sites.take("a0")
    if not has_record:  # as after an earlier release, or a crash before the record was saved
        del sites.saved["stream 1 S"]
        await add_earlier_key(sites.saved, 1, sites.there.author)
    sites.there.key = SigningKey(b"n" * 32)
    sites.there.author = sites.there.publish().author
    sites.share("s.>")
    await sites.say("a1")
    async with sites.following("s.a"):
        await sites.take("a1")


@pytest.mark.ci_rows("workqueue-True")
@pytest.mark.slow
@pytest.mark.parametrize("knows_shares", [True, False])
@pytest.mark.parametrize("sites", ["workqueue"], indirect=True)
async def test_a_further_publication_deletes_no_waiting_job(sites, knows_shares):
    sites.knows_shares = knows_shares
    sites.share("s.a")
    await sites.say("b0", "a0")
    async with running(sites.durable("s.a")), sites.following("s.>") as follower:
        await sites.take("a0")
        await until_left(sites.there.connection, 1)
        await until(lambda: follower.copies["S"].confirmed == 2)
        sites.share("s.a", "s.b")
        async with running(sites.durable("s.b")) as second:
            if not knows_shares:
                await until(lambda: "message 1 on " in second.passed_over)
                await sites.say("b1")
                await sites.take("b1")
                await until_left(sites.there.connection, 1)
                await rewind(follower, "S", parse_start("1"))
            await sites.take("b0")
            await until_left(sites.there.connection, 0)
            await until(lambda: not second.last_error and not second.passed_over)


@pytest.mark.slow
@pytest.mark.parametrize("sites", ["workqueue"], indirect=True)
async def test_a_job_before_the_start_stays_queued_when_the_stream_is_read_again(sites, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.nats.durable.ACK_WAIT_S", 0.2)
    await sites.say("a0", "b0")
    async with sites.following("s.a", start=NEW):
        await sites.say("a1")
        await sites.take("a1")
    async with running(sites.durable("s.>")) as durable, sites.following("s.*"):
        await sites.take("b0")
        await until_left(sites.there.connection, 1)
        await until(lambda: "message 1 on 's.a' stays queued" in durable.passed_over)
        await sites.there.connection.api("STREAM.PURGE.S")
        await until(lambda: not (durable.last_error or durable.passed_over or durable.waiting))


async def test_what_a_reader_passed_without_its_share_stays_unsent_after_a_restart():
    saved = SavedPositions()
    both = Span(("s.>",), ("s.a", "s.b"), 0)
    assert await Deliveries(saved, "S").add(2, both, is_certain=False)
    assert await Deliveries(saved, "S").add(2, Span(("s.>",), ("s.a",), 2), is_certain=False)
    deliveries = Deliveries(saved, "S")
    assert not await deliveries.add(2, both._replace(after=3), is_certain=False)
    await deliveries.add(2, both._replace(after=4), is_certain=True)
    assert [one for one in range(1, 6) if deliveries.was_sent(2, "s.b", one)] == [1, 2, 5]
    assert all(deliveries.was_sent(2, "s.a", one) for one in range(1, 6))


def test_a_message_waits_for_an_overlapping_subscription_that_has_not_asked_yet():
    confirmations = Confirmations([7])
    confirmations.add(7, ("s.a",), Confirmation(1, 50, 0, ("s.a",), ("s.>",)))
    assert not confirmations.is_stored("s.a", 1, 50)
    confirmations.add(7, ("s.a",), Confirmation(1, 50, 0, ("s.>",), ("s.a",)))
    assert confirmations.is_stored("s.a", 1, 50)


def test_earlier_releases_find_no_position_while_a_stream_is_read_again():
    progress = Progress(Position(1, 9, 90))
    for share in ("s.a", "s.*"):
        change_share(progress, Scope("s.>", "s.>"), (share,))
    assert Progress.from_text(progress.to_text()) == progress
    assert list(json.loads(progress.to_text())) == ["rereading"]
    progress.advance(Position(1, 9, 90))
    assert json.loads(progress.to_text())["position"] == "1 9"
