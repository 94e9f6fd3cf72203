"""The core and both codecs against a neighbor that sends well-formed messages with hostile values."""

from contextlib import suppress
from dataclasses import replace

import pytest

from rmb_peer.gossip.core import codec, postcard
from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.events import Command, Delivered, JoinTopic, Received, Send
from rmb_peer.gossip.core.identity import content_id
from rmb_peer.gossip.core.messages import Gossip, Join, Message, Stamp
from rmb_peer.gossip.core.tickets import PREFIX, Ticket, TopicKeys, from_base32, to_base32
from rmb_peer.protocol.errors import BadRequest, InvalidPayloadData
from tests.support import hostile
from tests.support.gossip_swarm import TOPIC, Swarm
from tests.support.hostile_gossip import hostile_body

TARGET, HONEST, ATTACKERS = 0, 1, (2, 3, 4)
SMALL = {"authors": 64, "missing": 32, "payload_bytes": 50_000, "held_back_bytes": 60_000, "lives": 4}


class EncodingSwarm(Swarm):
    """Everything that a node sends must be encodable, and acceptable to its receiver."""

    def through_wire(self, body):
        limit = self.profile.limits.message_bytes_max
        if not self.profile.iroh_wire:
            return codec.decode(codec.encode(Message(TOPIC, body)), limit).body
        frame = postcard.encode(body)
        if len(frame) > limit:
            raise InvalidPayloadData("too large")
        return postcard.decode(frame)

    def feed(self, number, event):
        outputs = super().feed(number, event)
        for output in outputs:
            if type(output) is Send:
                self.through_wire(output.message.body)
        return outputs


def assert_bounded(node):
    topic, limits = node._topics[TOPIC], node.profile.limits
    assert len(topic.broadcaster.missing) <= limits.missing
    if not node.profile.iroh_wire:
        assert len(topic.memory.logs) <= limits.authors
        assert len(topic.repair._gaps) <= limits.authors
        sizes = [len(cached.message.content) for key, cached in topic.memory.kept.items() if key.author != node.me]
        assert sum(sizes) <= limits.payload_bytes
        waiting = [event for events in topic._ordering._waiting.values() for event in events.values()]
        assert sum(len(event.payload) for event in waiting) <= limits.held_back_bytes


def attack(rng, profile):
    profile = replace(profile, limits=replace(profile.limits, **SMALL))
    swarm, iroh = EncodingSwarm(2, profile, seed=rng.random()), profile.iroh_wire
    swarm.feed(TARGET, Command(TOPIC, JoinTopic((HONEST,), ordered=True, history=rng.choice((0, 256)))))
    swarm.feed(HONEST, Command(TOPIC, JoinTopic((TARGET,), ordered=True)))
    swarm.pass_s(rng.choice((0.0, 5.0)))

    def payload(life, number):
        longest = profile.limits.message_bytes_max - rng.randrange(30, 70)
        content = rng.randbytes(rng.choice((0, 10, longest, longest)))
        return Gossip(content_id(content) if iroh else Stamp(rng.choice(ATTACKERS), life, number), content, 0)

    # Nodes without `verify` accept any author, as if the attackers had signed; but they cannot sign for others.
    bodies = [hostile_body(rng, (TARGET, HONEST, *ATTACKERS), payload, iroh) for _ in range(120)]
    bodies = [body for body in bodies if type(body) is not Gossip or type(body.id) is bytes or body.id.author > HONEST]
    for body in hostile.disordered(rng, bodies + [Join()] * 30):
        try:
            body = swarm.through_wire(body)
        except InvalidPayloadData:
            continue
        swarm.feed(TARGET, Received(rng.choice(ATTACKERS), Message(TOPIC, body)))
        assert_bounded(swarm.nodes[TARGET])
        if rng.random() < 0.1:
            swarm.broadcast(TARGET, rng.randbytes(8))
            swarm.pass_s(rng.choice((0.01, 0.5, 3.0)))
    swarm.pass_s(40.0)
    swarm.join(HONEST, (TARGET,))
    swarm.pass_s(5.0)
    swarm.broadcast(HONEST, b"honest")
    swarm.pass_s(20.0)
    assert [event.payload for event in swarm.events[TARGET] if type(event) is Delivered].count(b"honest") == 1


def damaged(rng, data):
    start = rng.randrange(len(data))
    return data[:start] + rng.choice((hostile.blob(rng), b"\xff" * 11, b"\x80")) + data[start + rng.randrange(3) :]


def read_tickets_and_addresses(rng):
    ticket = Ticket("news", rng.randbytes(32), (hostile.number(rng, 32),))
    edited = PREFIX + to_base32(damaged(rng, from_base32(ticket.to_text()[len(PREFIX) :])))
    for text in (edited, PREFIX + hostile.text(rng), hostile.text(rng)):
        with suppress(BadRequest):
            TopicKeys(Ticket.from_text(text))
    address = postcard.Address(hostile.text(rng), ((rng.randbytes(rng.choice((4, 16))), hostile.number(rng, 16)),))
    for read, data in (
        (postcard.decode_address, postcard.encode_address(address)),
        (postcard.decode_ticket, postcard.encode_ticket(postcard.SwarmTicket(TOPIC, ((bytes(32), address),)))),
        (postcard.decode, postcard.encode(Join(hostile.blob(rng)))),
        (TopicKeys(ticket).open, TopicKeys(ticket).seal(hostile.blob(rng), bytes(24))),
    ):
        with suppress(InvalidPayloadData):
            read(damaged(rng, data))


@pytest.mark.slow
def test_hostile_neighbors():
    """No exception, no table above its limit, nothing sent that a peer would reject, and an honest peer is heard."""
    for rng in hostile.rounds(6):
        attack(rng, Profile.gateways())
        attack(rng, Profile.iroh())
        for _ in range(10):
            read_tickets_and_addresses(rng)
