"""Our publications until a neighbor has them."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from rmb_peer.gossip import outbox
from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.messages import Held
from rmb_peer.gossip.core.node import GossipNode
from rmb_peer.gossip.core.publication import INLINE_BYTES_MAX, SCHEMA_BYTES_MAX, Publication, decode_batch
from rmb_peer.gossip.core.tickets import Ticket, TopicKeys
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.outbox import WINDOW_BYTES, Outbox
from rmb_peer.gossip.swarm import Swarm


@pytest.fixture(autouse=True)
def _without_lingering(monkeypatch):
    monkeypatch.setattr(outbox, "LINGER_S", 0)


class Author:
    """Twin 7, who has said this in a topic with a ticket."""

    def __init__(self, *sizes, schema=None):
        self.topic = JoinedTopic("news", bytes(32), TopicKeys(Ticket("news", bytes(32))), neighbors={8: None})
        self.node = GossipNode(7, Profile.gateways(), random.Random(1), sign=lambda _: bytes(65))
        swarm = Swarm(self.node, None, None)
        swarm.join(self.topic.id, ())
        self.large = LargeData(SimpleNamespace(on_request=lambda *_: None), None)
        self.outbox = Outbox(self.topic, swarm, self.large)
        self.said = [Publication(2**63, number, 2**63, schema, bytes(size)) for number, size in enumerate(sizes, 1)]
        for publication in self.said:
            self.outbox.add(publication)
        self.outbox.flush()
        self.batches = [decode_batch(self.topic.open(each.content)) for each in self.node.latest(self.topic.id)]

    def confirm(self, first, upto):
        self.outbox.confirm(Held(*self.node.last_stamp(self.topic.id)[:2], first, upto))


async def test_batches_fit_and_keep_the_order():
    """Also with the largest data beside the longest content type."""
    for schema in ("x" * SCHEMA_BYTES_MAX, None):
        author = Author(*[0] * 600, INLINE_BYTES_MAX, *[500] * 100, schema=schema)
        assert [each for batch in author.batches for each in batch] == author.said
    assert len(author.batches) < 10


async def test_only_what_a_neighbor_holds_is_done():
    """Not what it has skipped, not what was never sent, and large data only when it was fetched, encrypted."""
    author = Author(12_000, 12_000, 20_000)
    author.confirm(3, 2)
    author.confirm(1, 99)
    assert author.outbox.take_done() == []
    author.confirm(1, 2)
    assert author.outbox.take_done() == [1]
    assert bytes(100) not in await author.large.serve(author.batches[1][1].reference.blake3)
    assert author.outbox.take_done() == [2, 3]
    assert author.outbox.is_empty


async def test_an_author_waits_for_its_neighbors():
    """Beyond the window, until one has caught up."""
    author = Author(*[8192] * (WINDOW_BYTES // 8192))
    room = asyncio.create_task(author.outbox.room())
    await asyncio.sleep(0)
    assert not room.done()
    author.confirm(1, 100)
    await room
    assert len(author.outbox.take_done()) == 100


async def test_the_store_keeps_the_last_window_longer(monkeypatch):
    """The only neighbor that has it may be killed with the author."""
    monkeypatch.setattr(outbox, "LINGER_S", 3600)
    count = WINDOW_BYTES // 8192 + 3
    author = Author(*[8192 - 64] * count)
    author.confirm(1, count)
    assert author.outbox.take_done() == [1, 2, 3]


@pytest.mark.parametrize("confirms", [True, False])
async def test_an_author_waits_for_a_slow_neighbor_but_not_for_a_stuck_one(monkeypatch, confirms):
    author, clock = Author(*[8192] * (WINDOW_BYTES // 8192 + 20)), SimpleNamespace(steps=0)
    began_s = outbox.time.monotonic()

    async def three_seconds(_):
        clock.steps += 1
        author.confirm(1, clock.steps * confirms)

    monkeypatch.setattr(outbox, "time", SimpleNamespace(monotonic=lambda: began_s + 3 * clock.steps))
    monkeypatch.setattr(outbox, "asyncio", SimpleNamespace(sleep=three_seconds))
    await author.outbox.room()
    assert (clock.steps > 20) == confirms
