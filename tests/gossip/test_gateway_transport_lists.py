"""The lists in a gossip message are decoded only for a member of a joined topic."""

from collections import Counter
from types import SimpleNamespace

import pytest

from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.core.publication import topic_id
from rmb_peer.gossip.gateway_transport import GatewayCarrier
from rmb_peer.protocol.pb import gossip_pb2 as pb

MEMBER, STRANGER = 2, 3
INVALID_LISTS = {
    "i_have": {"entries": [{}]},
    "digest": {"entries": [{}]},
    "summary": {"entries": [{}]},
    "fetch": {"ranges": [{}]},
    "shuffle": {"nodes": [{}] * 33},
    "shuffle_reply": {"nodes": [{}] * 33},
}
"""A message with one of these counts as unreadable if its list is decoded."""


def counts_after(twin, topic, body, **options):
    closed, counts = ClosedTopics(members={"closed": frozenset((1, MEMBER))}), Counter()
    bundles = SimpleNamespace(received=lambda *_: None)
    carrier = GatewayCarrier(1, bundles, lambda: closed, lambda *_: counts.update(["passed on"]), counts, **options)
    message = pb.Message(topic=topic_id(topic), **{body: INVALID_LISTS[body]})
    carrier.arrived(twin, pb.Bundle(messages=[message.SerializeToString()]).SerializeToString())
    return counts


@pytest.mark.parametrize("body", INVALID_LISTS)
def test_the_lists_of_a_non_member_are_not_decoded(body):
    assert counts_after(MEMBER, "closed", body) == {"unreadable": 1}
    assert counts_after(STRANGER, "closed", body) == {"refused": 1}


def test_the_lists_for_a_topic_that_is_not_joined_are_not_decoded():
    options = {"is_joined": lambda topic: topic == topic_id("joined")}
    assert counts_after(STRANGER, "joined", "digest", **options) == {"unreadable": 1}
    assert counts_after(STRANGER, "other", "digest", **options) == {"passed on": 1}
