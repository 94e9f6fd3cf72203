"""Unconfirmed publications while their author is cut off, and afterwards."""

import random
import time
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from rmb_peer.gateway.receiving.dead_letter_quota import SHARE, DeadLetterQuota
from rmb_peer.gossip import large_data, outbox
from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.messages import Held
from rmb_peer.gossip.core.node import GossipNode
from rmb_peer.gossip.core.publication import Publication, decode_batch
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.pieces import REQUEST
from rmb_peer.gossip.publisher import Publisher
from rmb_peer.gossip.swarm import Swarm
from rmb_peer.protocol.errors import OtherError
from rmb_peer.queues.dead.dead_letters import DeadLetterLimits


class Shop:
    """An outbox with the real caches, and a clock that the test moves."""

    def __init__(self):
        self.now_s, self.is_cut_off, self.number, self.searches = 0.0, False, 0, []
        self.deleted, self.dead, self.received, self.batch = [], [], [], 0

    def start(self):
        self.topic = JoinedTopic("news", bytes(32))
        self.topic.search = SimpleNamespace(is_looking=False, wake=lambda: self.searches.append(self.now_s))
        self.node = GossipNode(7, Profile.gateways(), random.Random(1), sign=lambda _: bytes(65))
        swarm = Swarm(self.node, None, None)
        swarm._loop = SimpleNamespace(time=lambda: self.now_s, call_at=lambda *_: None, call_later=lambda *_: None)
        swarm.join(self.topic.id, ())
        self.memory = self.node._topics[self.topic.id].memory
        self.large = large_data.LargeData(SimpleNamespace(on_request=lambda *_: None), None)
        self.outbox = outbox.Outbox(self.topic, swarm, self.large, lambda _: self.is_cut_off)

    def say(self, *sizes):
        for size in sizes:
            self.number += 1
            publication = Publication(1, self.number, 1, None, self.number.to_bytes(size))
            self.reserved = self.outbox.last_batch([publication])
            self.outbox.add(publication)
            self.outbox.flush()
            self.dead += [each.number for each in self.outbox.take_excess()]

    def wait(self, minutes):
        for _ in range(2 * minutes):
            self.now_s += 30
            self.memory.sweep(self.now_s)
            self.large.sweep()
            self.outbox.look_after()
            self.dead += [each.number for each in self.outbox.take_unfetched()]
            self.deleted += self.outbox.take_done()

    async def fetch_batch(self):
        """Act as a neighbor, which needs every batch number."""
        self.topic.neighbors[8] = None
        last = self.node.last_stamp(self.topic.id)
        assert last <= self.reserved
        if self.batch < last.number:
            self.batch += 1
            for each in decode_batch(self.memory.held(last._replace(number=self.batch)).content):
                self.received.append(int.from_bytes(each.data or await self.large.serve(each.reference.blake3)))
            self.outbox.confirm(Held(7, last.incarnation, 1, self.batch))

    def confirm(self, first=1):
        """Report the batches from `first` on as a neighbor that downloads nothing yet, and return their payloads."""
        self.topic.neighbors[8] = None
        last = self.node.last_stamp(self.topic.id)
        self.outbox.confirm(Held(7, last.incarnation, first, last.number))
        batches = (self.memory.held(last._replace(number=n)) for n in range(first, last.number + 1))
        return [each.reference for batch in batches for each in decode_batch(batch.content) if each.reference]

    async def download_slowly(self, reference):
        for offset in range(0, reference.size_bytes, 2000):
            await self.large.serve(REQUEST.pack(reference.blake3, offset, 2000))
            self.wait(1)


@pytest.fixture
async def shop(monkeypatch):
    shop = Shop()
    for module in (outbox, large_data):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: shop.now_s))
    monkeypatch.setattr(outbox, "KEPT_BYTES_MAX", 400_000)
    monkeypatch.setattr(outbox, "BACKLOG_WINDOW_BYTES", 200_000)
    shop.start()
    return shop


@pytest.mark.parametrize("seed", range(10))
async def test_hours_offline_and_a_thin_link_lose_nothing(shop, seed):
    """Including what was sent before the outage was noticed."""
    rng = random.Random(seed)
    for _ in range(3):
        shop.say(10, 20_000)
        shop.is_cut_off = True
        for _ in range(rng.randrange(1, 35)):
            shop.say(rng.choice((10, 10_000, 10_000, 40_000)))
            shop.wait(rng.randrange(1, 30))
        shop.is_cut_off = False
        while shop.outbox.unconfirmed:
            assert shop.topic.stays_until_s > shop.now_s
            await shop.fetch_batch()
            shop.wait(1)
    shop.wait(2)
    assert shop.received == shop.deleted == list(range(1, shop.number + 1))
    assert (shop.dead, len(shop.searches)) == ([], 3)


@pytest.mark.parametrize(("size", "kept"), [(10_000, 39), (300_000, 5)])
async def test_only_the_excess_becomes_dead_letters(shop, size, kept):
    """Also just after the outage, when no neighbor is back yet."""
    shop.is_cut_off = True
    shop.say(*[size] * (kept + 2))
    shop.is_cut_off = False
    shop.say(size)
    assert shop.dead == [1, 2, 3]
    assert len(shop.outbox.unconfirmed) == kept


@pytest.mark.parametrize(("age_s", "dead"), [(300, []), (86_400, [1])])
async def test_an_outage_is_recognized_after_a_restart(shop, age_s, dead):
    shop.say(*[10_000] * 39)
    shop.outbox.resume(age_s)
    shop.say(10_000)
    assert shop.dead == dead


@pytest.mark.parametrize(("size", "minutes", "is_broken"), [(20_000, 4, True), (20_000, 1, False), (10, 4, False)])
async def test_a_download_that_a_long_outage_broke_is_offered_once_more(shop, size, minutes, is_broken):
    shop.topic.neighbors[8] = None
    shop.say(size)
    shop.is_cut_off = True
    shop.wait(minutes)
    assert shop.outbox.has_broken_download == is_broken
    shop.outbox.send_again()
    shop.wait(20)
    assert not shop.outbox.has_broken_download
    assert len(shop.outbox.unconfirmed) == 1


async def test_nothing_piles_up_without_subscribers_despite_short_outages(shop):
    shop.say(*[10_000] * 50)
    for _ in range(4):
        shop.wait(3)
        shop.is_cut_off = True
        shop.say(10_000)
        shop.wait(1)
        shop.is_cut_off = False
    assert len(shop.outbox.unconfirmed) == 4
    shop.wait(12)
    assert shop.outbox.is_empty
    assert (shop.dead, shop.topic.counts["unconfirmed"]) == ([], 54)


@pytest.mark.parametrize("is_backlog", [True, False])
async def test_payloads_are_kept_while_they_are_downloaded_however_slowly(shop, is_backlog):
    shop.say(*[40_000] * 3)
    shop.is_cut_off = is_backlog
    shop.wait(1)
    shop.is_cut_off = False
    for number, reference in enumerate(shop.confirm(), 1):
        assert shop.outbox.unconfirmed[0].number == number
        await shop.download_slowly(reference)
    shop.wait(2)
    assert (shop.deleted, shop.dead) == ([1, 2, 3], [])


async def test_a_second_and_slower_subscriber_gets_the_payloads_too(shop):
    shop.say(*[40_000] * 3)
    references = shop.confirm()
    for reference in references:
        await shop.large.serve(reference.blake3)
    for reference in references:
        await shop.download_slowly(reference)
    shop.wait(11)
    assert not shop.large.was_served(references[-1].blake3)


@pytest.mark.parametrize(("first", "dead", "unconfirmed"), [(1, [1, 3], 0), (3, [3], 1)], ids=["member", "newcomer"])
async def test_what_a_neighbor_needed_and_has_not_fetched_becomes_a_dead_letter(shop, first, dead, unconfirmed):
    shop.say(20_000, 10, 20_000)
    shop.confirm(first)
    shop.wait(13)
    assert (shop.dead, shop.topic.counts["unconfirmed"]) == (dead, unconfirmed)
    assert shop.outbox.is_empty


async def test_unfetched_publications_beyond_the_quota_of_dead_letters_are_counted(shop):
    async def bury(letters):
        buried.extend(letters)

    async def newest_letter(*_):
        return "1-0"

    buried, counted = [], []
    trimmer = SimpleNamespace(bytes_in_force=40_000 / SHARE, not_stored=counted.append)
    may_bury = partial(DeadLetterQuota(DeadLetterLimits(), trimmer=trimmer).take, 7)
    queues = SimpleNamespace(bury=bury)
    store = SimpleNamespace(newest_letter=newest_letter, keep_unsent=AsyncMock())
    publisher = Publisher(7, None, None, shop.large, queues, store, None, time.time, may_bury=may_bury)
    publisher._outboxes[shop.topic] = shop.outbox
    shop.outbox.take_unfetched, take_unfetched = list, shop.outbox.take_unfetched
    shop.say(20_000, 20_000)
    shop.confirm()
    shop.wait(13)
    shop.outbox.take_unfetched = take_unfetched
    assert len(await publisher.bury_unfetched()) == 2
    assert (len(buried), counted) == (1, ["twin-quota"])
    assert publisher.unsent_letters.newest == {shop.topic.name: "1-0"}


async def test_a_payload_that_was_passed_over_does_not_outlast_the_later_ones(shop):
    shop.say(20_000, 40_000)
    await shop.download_slowly(shop.confirm()[1])
    assert (shop.dead, shop.outbox.unconfirmed) == ([1], [])


@pytest.mark.parametrize("had_neighbors", [True, False])
async def test_a_backlog_that_no_subscriber_gets_becomes_dead_letters(shop, had_neighbors):
    shop.topic.has_audience = had_neighbors
    for _ in range(2):
        shop.is_cut_off = True
        shop.say(10, 20_000)
        shop.wait(30)
        shop.is_cut_off = False
        shop.wait(15)
    assert (shop.dead, shop.topic.counts["unconfirmed"]) == ([1, 2, 3, 4], 0)


async def test_a_backlog_that_only_local_subscribers_get_becomes_dead_letters_once(shop):
    shop.topic.has_audience = True
    shop.topic.subscribers["display"] = None
    for _ in range(2):
        shop.is_cut_off = True
        shop.say(10, 20_000)
        shop.wait(30)
        shop.is_cut_off = False
        shop.wait(15)
    assert (shop.dead, shop.topic.counts["unconfirmed"]) == ([1, 2], 2)


async def test_a_payload_that_a_neighbor_already_has_is_no_dead_letter(shop):
    shop.say(20_000, 20_000)
    known, _ = shop.confirm()

    async def ask(peer, _command, request, _timeout_s):
        if peer != 9 or request != known.blake3:
            raise OtherError("not here")

    shop.large._route = SimpleNamespace(ask=ask)
    assert shop.outbox.take_inquiry() == []
    shop.wait(1)
    await shop.large.find_copies(shop.outbox.take_inquiry(), [8, 9])
    assert shop.outbox.take_inquiry() == []
    shop.wait(12)
    assert (shop.deleted, shop.dead) == ([1], [2])
