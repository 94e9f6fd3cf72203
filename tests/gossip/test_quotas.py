"""Buffers that all topics share: no author or topic can displace another, and what is dropped is reported."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.gossip import arrivals, bundles, large_data, subscribers
from rmb_peer.gossip.arrivals import Arrivals, ReceivedPublication
from rmb_peer.gossip.bundles import Bundles
from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.core import codec
from rmb_peer.gossip.core.messages import Announcement, Gossip, IHave, Message, Prune, Stamp
from rmb_peer.gossip.core.publication import SCHEMA_BYTES_MAX, Publication, Reference, decode, encode
from rmb_peer.gossip.gateway_transport import GatewayCarrier
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.quota import Quota
from rmb_peer.gossip.subscribers import Subscriber, Subscribers
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.pb.gossip_pb2 import Bundle
from rmb_peer.queues.codec.topic_messages import Subscription
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.gossip_signatures import new_verifier

OPEN, CLOSED = bytes(32), b"c" * 32


def test_shares_of_authors_topics_and_pools():
    quota = Quota(1_000_000, lambda topic: topic == "closed")

    def fill(topic, author):
        count = 0
        while quota.has_capacity(topic, author):
            quota.add(topic, author, 400)
            count += 1
        return count

    assert fill("open", 1) == 1000
    assert 490 < sum(fill("open", author) for author in range(2, 100)) <= 500
    assert 1490 < sum(fill(topic, 1) for topic in range(100)) <= 1500
    assert fill("closed", 1) == 1000
    quota.remove("closed", 1, 400)
    assert fill("closed", 1) == 1


@pytest.mark.parametrize("fields", [{"schema": "x" * (SCHEMA_BYTES_MAX + 1)}, {"number": 2**53 + 1}])
def test_publications_that_no_gateway_sends_are_rejected(fields):
    with pytest.raises(InvalidPayloadData):
        decode(encode(Publication(1, 1, 1, None, b"")._replace(**fields)))


async def test_arrivals_count_content_types_and_report_what_they_drop(monkeypatch):
    monkeypatch.setattr(arrivals, "WAITING_BYTES_MAX", 40_000)
    topic, given, missed = JoinedTopic("news", OPEN), [], []

    async def fill(topic, publication, peers, patience_s):
        return publication

    async with asyncio.TaskGroup() as tasks:
        made = Arrivals(
            SimpleNamespace(fill=fill),
            lambda topic, author, publication, replayed: given.append(publication.number),
            tasks,
            missed=lambda topic, author, publication: missed.append(publication.number),
        )
        for number in range(1, 21):
            publication = Publication(1, number, 1, "x" * 2000, b"", Reference(bytes(32), 5))
            made.came(topic, 7, ReceivedPublication(publication, 1, 7, False))
    assert (given, missed) == ([1, 2, 3, 4, 5], [20])
    assert topic.counts["over quota"] == topic.counts["missed"] == 15


async def test_a_flood_does_not_evict_the_large_data_of_others(monkeypatch):
    monkeypatch.setattr(large_data, "KEPT_BYTES_MAX", 100_000)
    large = LargeData(SimpleNamespace(on_request=lambda *_: None), None, CLOSED.__eq__)
    others = [large.keep(b"1" * 90_000, CLOSED, 7), large.keep(b"2" * 20_000, OPEN, 7), large.keep(b"3", b"other", 9)]
    flood = [large.keep(b"%20000d" % number, OPEN, 9) for number in range(20)]
    for key, size_bytes in (*others, flood[-1]):
        assert len(await large.serve(key)) == size_bytes
    with pytest.raises(ErrorAnswer):
        await large.serve(flood[-4].blake3)


async def test_a_flood_does_not_fill_the_queue_to_the_store(monkeypatch):
    monkeypatch.setattr(subscribers, "WAITING_BYTES_MAX", 10_000)
    lists = Subscribers(None, None)
    flooded, other = (Subscriber(Subscription(None, name, name), 0.0) for name in ("flooded", "other"))
    for number in range(1, 100):
        lists.give(flooded, 9, Publication(1, number, 1, None, b""), bytes(1000))
    for subscriber in (flooded, other):
        lists.give(subscriber, 7, Publication(1, 1, 1, None, b""), bytes(1000))
    assert (list(flooded.behind), flooded.behind[9].number, other.behind) == ([9], 99, {})


@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize("data", [b'"%b"' % (b"x" * 1000), b"no JSON"], ids=["json", "json_omitted"])
def test_the_field_json_counts_against_no_quota(monkeypatch, data, is_held):
    def capacity(schema):
        lists, count = Subscribers(None, None), 0
        reader = Subscriber(Subscription(None, "news", "mine"), 0.0, held=[] if is_held else None)
        while not reader.behind:
            publication = Publication(1, count := count + 1, 1, schema, data)
            lists.give(reader, 9, publication, subscribers.message_of("news", 9, publication))
            if count == 40:
                lists.release(reader)
        return count

    monkeypatch.setattr(subscribers, "WAITING_BYTES_MAX", 100_000)
    assert capacity("application/json") == capacity("application/text")


async def test_messages_that_wait_for_the_registry_count_in_decoded_size():
    counts, received = Counter(), []
    announcements = IHave((Announcement(Stamp(9, 1, 1), 0),) * 1400)
    async with asyncio.TaskGroup() as tasks:
        signatures = new_verifier(
            CachedRegistry(MemoryRegistry()), None, tasks, counts, lambda peer, message: received.append(message.topic)
        )
        for body in (Gossip(Stamp(9, 1, 1), b"", 0), *[announcements] * 100):
            signatures.take(7, Message(OPEN, body))
        signatures.take(7, Message(CLOSED, Prune()))
        assert received == [CLOSED]
    assert counts["dropped"] == 80


async def test_queues_to_peers(monkeypatch):
    """Their number is bounded, open topics leave space for closed ones, and a message must fit a bundle."""
    monkeypatch.setattr(bundles, "PEERS_MAX", 2)
    forgotten = []
    made = Bundles(SimpleNamespace(send=lambda *_: None, forget=forgotten.append), print)
    assert not made.add(1, bytes(bundles.BUNDLE_BYTES_MAX + 1))
    while made.add(1, bytes(16_000)):
        pass
    assert made.add(1, b"message", closed=True)
    for peer in (2, 3, 4):
        made.add(peer, b"message")
    assert forgotten == [1, 2]


async def test_a_bad_message_does_not_drop_the_rest_of_its_bundle():
    counts, received, good = Counter(), [], Message(CLOSED, Prune())
    carrier = GatewayCarrier(
        1, Bundles(None, print), ClosedTopics, lambda peer, message: received.append(message), counts
    )
    carrier.arrived(7, Bundle(messages=[b"bad", codec.encode(good)]).SerializeToString())
    assert (received, counts["unreadable"]) == ([good], 1)
