"""Which lists are told of messages that no sequence number reveals."""

import asyncio
import json
import time
from types import SimpleNamespace

import pytest

from rmb_peer.gossip import arrivals
from rmb_peer.gossip.arrivals import ReceivedPublication
from rmb_peer.gossip.clock_lags import ClockLags
from rmb_peer.gossip.core.messages import Digest, Held, Stamp
from rmb_peer.gossip.core.publication import Publication
from rmb_peer.gossip.gap_notices import GapNotices
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.store import Position
from rmb_peer.gossip.subscribers import Subscriber, Subscribers, message_of
from rmb_peer.queues.base import DeliveryResult
from rmb_peer.queues.codec.topic_messages import Subscription
from tests.gossip.test_arrivals import Subscribers as Recipients
from tests.gossip.test_arrivals import arrival
from tests.gossip.test_store import redis as redis
from tests.gossip.test_store import redis_url as redis_url
from tests.gossip.test_store import store as store
from tests.support.waiting import NEVER_S

AUTHOR = 7


class Site:
    """One subscriber, under a clock that the test moves."""

    def __init__(self, store):
        self.store = store
        self.now_s = 1_000_000.0
        self.topic = JoinedTopic("news", bytes(32))
        self.subscriber = self.topic.subscribers["mine"] = Subscriber(Subscription(None, "news", "mine"), self.now_s)
        self.notices = 0
        self.is_fetching = self.is_buffered = self.is_full = self.is_denied = False

    async def conclude(self, deliveries, letters, entries):
        self.notices += not self.is_full
        return [DeliveryResult.FULL if self.is_full else DeliveryResult.DELIVERED]

    async def start(self, after_s=0):
        self.now_s += after_s
        joined = SimpleNamespace(topics={"news": self.topic}, closed=SimpleNamespace(lists=lambda *_: True))
        self.lags = ClockLags(lambda: self.now_s)
        self.gaps = GapNotices(
            joined,
            self,
            self.store,
            lambda: self.now_s,
            lambda *_: self.is_fetching,
            lambda *_: self.is_buffered,
            lambda _: self.is_denied,
            self.lags,
        )
        await self.gaps.recall()
        return await self.run()

    async def run(self, steps=1, has_relay=True, step_s=60, is_alone=False):
        """Return the number of notices so far."""
        self.topic.neighbors = {8: None} if has_relay and not is_alone else {}
        for _ in range(steps):
            self.now_s += step_s
            await self.gaps.look_after(Subscribers(self.store, print).written, has_relay=has_relay)
        return self.notices

    def claim(self, life, upto, cached_from=None):
        self.gaps.claimed(self.topic, Digest((Held(AUTHOR, life, cached_from or upto + 1, upto),)))

    def publication(self):
        return Publication(5, 50, int(self.now_s * 1000), None, b"")

    def deliver(self, life, number):
        self.gaps.delivered(self.topic, Stamp(AUTHOR, life, number), self.publication(), replayed=True)

    def deliver_history(self):
        first = self.publication()._replace(number=1, sent_at_ms=int(self.subscriber.since_s - 30) * 1000)
        self.gaps.delivered(self.topic, Stamp(AUTHOR, 1, 1), first, replayed=True)


@pytest.fixture
async def site(redis, store):
    made = Site(store)
    await made.start()
    return made


@pytest.mark.parametrize("lost", [(1, 2), (2, 1)])
async def test_a_lost_end_is_reported_once_when_fetching_ends(site, lost):
    site.deliver(1, 1)
    site.claim(*lost)
    site.is_fetching = True
    assert await site.run() == 0
    site.is_fetching = False
    assert await site.run() == 1
    await site.start()
    site.claim(*lost)
    assert await site.run() == 1


@pytest.mark.parametrize(("first", "notices"), [((1, 3), 1), ((2, 1), 1), (None, 1), ((1, 1), 0)])
async def test_a_lost_start(site, first, notices):
    await site.run(11)
    site.claim(1, 1)
    if first:
        site.deliver(*first)
    assert await site.run() == notices


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("first", "notices"), [((1, 3), 1), (None, 1), ((1, 1), 0)])
async def test_a_young_subscription_loses_a_start_during_an_absence(site, restarts, first, notices):
    await (site.start() if restarts else site.run(has_relay=False))
    site.claim(1, 1)
    if first:
        site.deliver(*first)
    assert await site.run() == notices


@pytest.mark.parametrize(("arrived", "notices"), [((), 1), ((3,), 1), ((4,), 1), ((3, 4), 0)])
async def test_a_young_subscription_loses_what_a_neighbor_has_offered(site, arrived, notices):
    site.claim(1, 4, cached_from=3)
    for number in arrived:
        site.deliver(1, number)
    assert await site.run() == notices


@pytest.mark.parametrize(("has_relay", "after_s", "notices"), [(False, 1, 1), (True, 60, 1), (True, 1, 0)])
async def test_a_subscription_begins_without_a_neighbor(site, has_relay, after_s, notices):
    site.topic.subscribers.clear()
    await site.run()
    site.topic.subscribers["mine"], site.subscriber.since_s = site.subscriber, site.now_s
    await site.run(has_relay=has_relay, step_s=after_s, is_alone=True)
    site.claim(1, 1)
    assert await site.run() == notices


@pytest.mark.parametrize("arrives", [False, True])
@pytest.mark.parametrize("awaited", ["batch", "large data"])
async def test_a_gap_outlasts_a_restart_and_its_witnesses(site, awaited, arrives):
    site.deliver(1, 1)
    site.topic.positions[AUTHOR] = Position(5, 50, 1, 1)
    site.claim(1, 2)
    if awaited == "large data":
        site.deliver(1, 2)
    site.is_fetching, site.is_buffered = awaited == "batch", awaited == "large data"
    assert await site.run() == 0
    site.is_fetching = site.is_buffered = False
    assert await site.start() == 0
    if arrives:
        site.deliver(1, 2)
    assert await site.run() == (not arrives)
    await site.start()
    assert await site.run() == (not arrives)


async def test_a_restart_ends_a_replay_that_holds_back_new_messages(site):
    site.subscriber.held = [(AUTHOR, site.publication())]
    assert await site.run() == 0
    site.subscriber.held = None
    assert await site.start() == 1


@pytest.mark.parametrize(("age_s", "notices"), [(0, 0), (10, 0), (40, 1)])
async def test_a_clock_that_is_measured_late_shows_that_history_was_new(site, age_s, notices):
    site.deliver_history()
    assert await site.run() == 0
    site.lags.note(AUTHOR, site.now_s - age_s)
    assert await site.run(2) == notices


@pytest.mark.parametrize(
    ("previous_s", "run_s", "had", "notices"),
    [(10, -10, None, 1), (10, -10, 3, 1), (10, -10, 49, 0), (-5, -10, None, 0), (10, 5, None, 0)],
    ids=["unknown author", "known author", "no gap", "history", "numbers known"],
)
async def test_a_first_message_reveals_one_that_no_site_has_seen(site, previous_s, run_s, had, notices):
    await site.run()
    previous, run = (int((site.subscriber.since_s + after_s) * 1000) for after_s in (previous_s, run_s))
    if had:
        site.topic.positions[AUTHOR] = Position(5, had, 1, 1)
    first = site.publication()._replace(run=run, run_first=2, previous_at_ms=previous)
    site.gaps.delivered(site.topic, Stamp(AUTHOR, 2, 1), first, replayed=False)
    assert await site.run() == notices


async def test_a_slow_clock_makes_a_message_from_an_absence_look_like_history(site):
    await site.start()
    site.deliver_history()
    assert await site.run() == 1


@pytest.mark.parametrize(("age_s", "is_known_early", "notices"), [(0, True, 0), (0, False, 0), (40, False, 1)])
async def test_history_after_a_restart_is_judged_by_the_authors_clock(site, age_s, is_known_early, notices):
    await site.start()
    if is_known_early:
        site.lags.note(AUTHOR, site.now_s - age_s)
    site.deliver_history()
    assert await site.run(step_s=1) == 0
    site.lags.note(AUTHOR, site.now_s - age_s)
    assert await site.run() == notices


async def test_a_doubt_about_a_clock_survives_a_restart(site):
    await site.start()
    site.deliver_history()
    assert await site.run(step_s=1) == 0
    assert await site.start() == 1


async def test_a_lost_middle_is_left_to_the_numbers(site):
    site.deliver(1, 1)
    site.claim(1, 5)
    site.deliver(1, 5)
    assert await site.run() == 0


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_history_is_no_gap_even_after_a_restart(site, is_upgraded):
    site.subscriber.since_s -= 86_400 * is_upgraded
    site.claim(2, 9)
    await site.run(11)
    await site.start(after_s=300)
    site.claim(1, 4)
    site.claim(2, 10)
    site.deliver(2, 10)
    assert await site.run() == 0


async def test_a_denied_author_is_no_gap(site):
    site.deliver(1, 1)
    site.is_denied = True
    site.claim(1, 2)
    assert await site.run() == 0


async def test_a_long_absence_needs_no_witness(site):
    assert await site.start(after_s=660) == 1
    site.topic.counts["published"] = 1
    assert await site.run(11, has_relay=False) == 1
    assert site.topic.stays_until_s > time.monotonic()
    assert await site.run(20, is_alone=True) == 2


async def test_a_notice_waits_for_room_over_restarts(site):
    site.is_full = True
    assert await site.start(after_s=660) == 0
    assert await site.start() == 0
    site.is_full = False
    assert await site.start() == 1


async def test_a_list_is_still_behind_after_restarts(site, store):
    Subscribers(store, print).missed(site.subscriber, AUTHOR, site.publication())
    await site.run()
    behind = site.subscriber.behind
    for _ in range(2):
        site.subscriber.behind = {}
        await site.start()
        assert site.subscriber.behind == behind


async def test_large_data_that_nobody_has(site):
    site.deliver(1, 1)
    arrival = ReceivedPublication(site.publication(), 1, 8, True, 1)
    for _ in range(2):
        site.gaps.not_found(site.topic, AUTHOR, arrival)
        assert await site.run() == 1
        await site.start()


@pytest.mark.parametrize("ahead_s", [0, 86_400])
@pytest.mark.parametrize(
    ("epoch_s", "run_s", "missed"), [(-10, -10, [1, 4]), (-9000, -10, [3, 4]), (-9000, -9000, None)]
)
async def test_the_first_message_names_those_since_the_subscription(redis, store, ahead_s, epoch_s, run_s, missed):
    now_s = time.time()
    epoch, run, sent = (int((now_s + ahead_s + offset_s) * 1000) for offset_s in (epoch_s, run_s, 0))
    publication = Publication(epoch, 5, sent, None, b"", None, run, 3)
    subscriber = Subscriber(Subscription(None, "news", "mine"), now_s - 3600)
    lists = Subscribers(store, print)
    lists.give(subscriber, AUTHOR, publication, message_of("news", AUTHOR, publication))
    async with asyncio.TaskGroup() as tasks:
        pushing = tasks.create_task(lists.run())
        await lists.written()
        pushing.cancel()
    assert json.loads(await redis.rpop("mine"))["missed"] == missed


async def test_a_reported_loss_does_not_hold_back_an_author_that_has_joined_again(site, monkeypatch):
    monkeypatch.setattr(arrivals, "GAP_S", NEVER_S)
    there = Recipients()
    async with asyncio.TaskGroup() as tasks:
        buffer = arrivals.Arrivals(there, there.give, tasks)
        buffer.came(site.topic, AUTHOR, arrival(1))
        site.deliver(1, 1)
        site.claim(1, 2)
        assert await site.run() == 1
        buffer.came(site.topic, AUTHOR, arrival(3, life=2))
        await there.until(1, 3)
    assert not site.topic.given_up


@pytest.mark.parametrize("is_same_epoch", [True, False])
async def test_a_lost_end_is_uncounted_until_the_next_message_of_its_epoch(site, is_same_epoch):
    there = Recipients()
    later = arrival(3)
    if not is_same_epoch:
        later = later._replace(publication=later.publication._replace(epoch=later.publication.epoch + 1))
    async with asyncio.TaskGroup() as tasks:
        buffer = arrivals.Arrivals(there, there.give, tasks)
        buffer.came(site.topic, AUTHOR, arrival(1))
        site.deliver(1, 1)
        site.claim(1, 2)
        assert site.topic.is_missed_exact
        await site.run()
        assert not site.topic.is_missed_exact
        buffer.came(site.topic, AUTHOR, later)
        await there.until(1, 3)
    assert (site.topic.counts["missed"], site.topic.is_missed_exact) == (is_same_epoch, is_same_epoch)


async def test_a_lost_middle_is_counted_although_a_young_subscription_gets_no_numbers(site):
    there = Recipients()
    async with asyncio.TaskGroup() as tasks:
        buffer = arrivals.Arrivals(there, there.give, tasks)
        site.deliver(1, 1)
        buffer.came(site.topic, AUTHOR, arrival(1))
        site.subscriber.since_s = site.now_s + 1
        await site.run()
        site.deliver(1, 5)
        buffer.came(site.topic, AUTHOR, arrival(5))
        await there.until(1, 5)
    assert await site.run() == 1
    assert site.topic.counts["missed"] == 3
    assert site.topic.is_missed_exact


@pytest.mark.parametrize("is_given_up", [False, True])
async def test_a_later_message_does_not_count_the_losses_before_an_authors_first(site, is_given_up):
    there = Recipients()
    await site.start()
    async with asyncio.TaskGroup() as tasks:
        buffer = arrivals.Arrivals(there, there.give, tasks)
        site.deliver_history()
        buffer.came(site.topic, AUTHOR, arrival(1))
        if is_given_up:
            site.topic.give_up(AUTHOR)
        assert await site.run() == 1
        buffer.came(site.topic, AUTHOR, arrival(2))
        await there.until(1, 2)
    assert not site.topic.is_missed_exact


async def test_the_losses_of_an_unknown_author_stay_uncounted(site):
    await site.run(11)
    site.claim(1, 1)
    assert await site.run() == 1
    assert not site.topic.is_missed_exact


async def test_the_losses_of_a_long_absence_stay_uncounted(site):
    assert await site.start(after_s=1000) == 1
    assert not site.topic.is_missed_exact


@pytest.mark.parametrize("is_given_up", [False, True])
@pytest.mark.parametrize(("began_after_s", "missed"), [(1, 49), (-1, 0)], ids=["young author", "old author"])
async def test_a_lost_start_is_counted_if_the_subscription_is_older(site, is_given_up, began_after_s, missed):
    if is_given_up:
        site.claim(1, 2)
        await site.run()
    first = site.publication()._replace(epoch=int(site.subscriber.since_s + began_after_s) * 1000)
    site.gaps.delivered(site.topic, Stamp(AUTHOR, 1, 3), first, replayed=True)
    site.gaps.delivered(site.topic, Stamp(AUTHOR, 1, 4), first._replace(number=51), replayed=True)
    assert site.topic.counts["missed"] == missed
    assert site.topic.is_missed_exact


@pytest.mark.parametrize(("batch", "is_exact"), [(2, True), (9, False)])
async def test_a_gap_across_a_restart_is_uncounted_without_a_stored_position(site, batch, is_exact):
    first = site.publication()._replace(epoch=int(site.subscriber.since_s + 1) * 1000, number=1)
    site.gaps.delivered(site.topic, Stamp(AUTHOR, 1, 1), first, replayed=False)
    await site.run()
    await site.start()
    site.gaps.delivered(site.topic, Stamp(AUTHOR, 1, batch), first._replace(number=batch), replayed=True)
    assert site.topic.counts["missed"] == 0
    assert site.topic.is_missed_exact == is_exact


@pytest.mark.parametrize("number", [1, 5])
async def test_a_first_batch_that_arrives_after_it_was_given_up_is_the_start(site, number):
    site.claim(1, 1)
    await site.run()
    first = site.publication()._replace(epoch=int(site.subscriber.since_s + 1) * 1000, number=number)
    site.gaps.delivered(site.topic, Stamp(AUTHOR, 1, 1), first, replayed=True)
    site.gaps.delivered(site.topic, Stamp(AUTHOR, 1, 2), first._replace(number=number + 1), replayed=False)
    assert site.topic.counts["missed"] == number - 1
    assert site.topic.is_missed_exact
