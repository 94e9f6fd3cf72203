"""What one neighbor can make the core hold or send."""

import random

import pytest

from rmb_peer.gossip.core import codec
from rmb_peer.gossip.core.config import GATEWAY_MESSAGE_BYTES_MAX, Profile
from rmb_peer.gossip.core.events import Broadcast, Command, Delivered, Emit, JoinTopic, Missed, Received, Send, SetTimer
from rmb_peer.gossip.core.messages import (
    Announcement,
    Digest,
    Gossip,
    Held,
    IHave,
    Join,
    Message,
    PeerInfo,
    Shuffle,
    Stamp,
)
from rmb_peer.gossip.core.node import GossipNode

TOPIC = bytes(32)
HONEST, ATTACKER = 2, 3


class Node:
    """A gateway's core with two neighbors. Everything that it sends must be acceptable to a gateway."""

    def __init__(self):
        self.node = GossipNode(1, Profile.gateways(), random.Random(1))
        self.events, self.timers = [], 0
        self.node.handle(Command(TOPIC, JoinTopic(ordered=True)), 0.0)
        for peer in (HONEST, ATTACKER):
            self.receive(peer, Join())

    def receive(self, peer, body):
        for output in self.node.handle(Received(peer, Message(TOPIC, body)), 1.0):
            if type(output) is Emit:
                self.events.append(output.event)
            elif type(output) is Send:
                codec.decode(codec.encode(output.message), GATEWAY_MESSAGE_BYTES_MAX)
            self.timers += type(output) is SetTimer

    def say(self, author, life, number, content=b""):
        self.receive(author, Gossip(Stamp(author, life, number), content, 0))

    def delivered(self, author):
        return [event.id.number for event in self.events if type(event) is Delivered and event.id.author == author]


@pytest.mark.slow
def test_messages_behind_gaps_are_bounded_over_all_lives():
    """The largest author's gaps are reported as missed. Another author's gap is still waited for."""
    node, content = Node(), bytes(16_000)
    node.say(HONEST, 1, 2)
    for life in range(1, 5):
        for number in range(2, 1002):
            node.say(ATTACKER, life, number, content)
    assert (4000 - len(node.delivered(ATTACKER))) * len(content) <= 32 * 2**20
    assert Missed(ATTACKER, 1, 1, 1) in node.events
    node.say(HONEST, 1, 1)
    assert node.delivered(HONEST) == [1, 2]


@pytest.mark.release
def test_lives_and_claims_do_not_evict_other_authors():
    node = Node()
    node.say(HONEST, 1, 1)
    for life in range(1, 17_000):
        node.say(ATTACKER, life, 1)
    for first in range(100, 17_100, 500):
        node.receive(ATTACKER, Digest(tuple(Held(author, 1, 1, 0) for author in range(first, first + 500))))
    assert node.node.has_seen(TOPIC, Stamp(HONEST, 1, 1))


@pytest.mark.slow
def test_announcements_set_a_bounded_number_of_timers():
    node = Node()
    for life in range(40):
        node.receive(ATTACKER, IHave(tuple(Announcement(Stamp(9, life, number), 0) for number in range(1, 1001))))
    assert node.timers < 17_000


def test_a_hash_as_id_does_not_break_our_own_broadcasts():
    node = Node()
    for number in (1, 2, 3):
        node.say(ATTACKER, 1, number)
    node.receive(ATTACKER, Gossip(bytes(32), b"", 0))
    assert node.node.handle(Command(TOPIC, Broadcast(b"ours")), 1.0)


def test_the_largest_number_does_not_break_our_digests():
    node = Node()
    node.say(ATTACKER, 1, 2**64 - 1)
    node.receive(ATTACKER, Digest((Held(9, 1, 2**64 - 1, 2**64 - 1),)))
    node.receive(4, Join())
    assert node.delivered(ATTACKER) == []
    assert not node.node.lacks(TOPIC, 9)


def test_large_peer_data_is_not_passed_on():
    node = Node()
    for peer in (4, 5, 6):
        node.receive(peer, Join(bytes(16_000)))
    node.receive(ATTACKER, Shuffle(ATTACKER, (PeerInfo(ATTACKER),) * 8, 0))
    assert len(node.node.view(TOPIC).active) == 5
