"""Shares and orders on a busy link, with real envelopes between two ends."""

from collections import Counter
from itertools import combinations
from random import Random

import pytest

from rmb_peer.protocol.link.flows import Flow, flow_by_destination
from rmb_peer.protocol.link.fragments import PART_BYTES_MAX
from rmb_peer.protocol.link.link import Link
from rmb_peer.protocol.link.outgoing import UNSCHEDULED_BYTES_MAX
from rmb_peer.protocol.link.scheduler import Scheduler, Waiting
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from tests.protocol.link.test_unordered import WIDE, Wire

OWN_FLOWS = ("rmb-stream:a", "rmb-stream:b", "rmb-durable-1", "topic-1")


def envelope(uid, size, twin=7, **fields):
    message = Envelope(uid=uid, cipher=bytes(size), tags="fail-fast", destination={"twin": twin}, **fields)
    return message.SerializeToString()


@pytest.mark.parametrize("seed", range(12))
def test_sites_get_equal_bytes_and_so_do_their_flows(seed):
    random, scheduler, served = Random(seed), Scheduler(), Counter()
    flows = [Flow(site, name) for site, count in enumerate((1, 3, 20)) for name in range(count)]
    for flow in flows:
        data = bytes(random.choice([1500, 6000, 20_000, 60_000]))
        for _ in range(12):
            scheduler.put(Waiting(None, data, (0, 0), flow))
    while served.total() < 9_000_000:
        taken = scheduler.take(random.randint(4096, 16_000), lambda _: False)
        for item in taken if isinstance(taken, list) else ():
            served[item.flow] += len(item.data)
            scheduler.put(Waiting(None, item.data, (0, 0), item.flow))
    for site in range(3):
        assert sum(served[flow] for flow in flows if flow.site == site) == pytest.approx(3_000_000, rel=0.1)
    assert [served[Flow(1, name)] for name in range(3)] == pytest.approx([1_000_000] * 3, rel=0.2)


def test_ever_new_flows_do_not_starve_an_old_one():
    wire = Wire()
    wire.put(photo := envelope("photo", 100_000))
    for number in range(120):
        wire.put(envelope(f"rmb-stream:{number}", 9000))
        wire.move(1)
    assert photo in wire.came


@pytest.mark.parametrize("uid", OWN_FLOWS)
def test_a_call_is_in_the_next_frame_beside_any_bulk(uid):
    wire = Wire()
    wire.put(envelope(uid, 500_000), envelope(uid, 500_000, twin=8))
    for number in range(90):
        wire.move(1)
        wire.put(call := envelope(str(number), 500))
        wire.move(1)
        assert call in wire.came


def test_a_turn_does_not_visit_the_flows_that_must_wait():
    scheduler, visited, data = Scheduler(), [], bytes(100_000)
    for number in range(2000):
        scheduler.put(Waiting(number, data, (0, number), Flow(number % 50, number)))
    for _ in range(100):
        scheduler.take(8000, visited.append)
    assert len(visited) <= 200


def test_a_link_that_seemed_fast_commits_itself_to_little():
    wire = Wire()
    wire.capacity = 4_000_000
    wire.put(*[envelope("rmb-stream:a", 50_000)] * 60)
    assert sum(map(len, wire.sender.outgoing.queued)) <= UNSCHEDULED_BYTES_MAX
    wire.move(3)
    wire.capacity = 0
    wire.move()
    assert sum(map(len, wire.came)) <= UNSCHEDULED_BYTES_MAX + PART_BYTES_MAX


def test_an_idle_link_parses_nothing():
    link = Link(WIDE, lambda _: pytest.fail("parsed"), socket_capacity=lambda: 8000)
    for _ in range(50):
        link.put(None, bytes(1000))
        assert link.take_frame()


def test_a_new_connection_does_not_send_a_large_envelope_whole():
    link = Link(WIDE, flow_by_destination, socket_capacity=lambda: 8000)
    link.put(None, envelope("photo", 100_000))
    frames = list(iter(link.take_frame, None))
    link.received(Link(WIDE).take_frame())
    frames += iter(link.take_frame, None)
    assert max(map(len, frames)) < 8100 < sum(map(len, frames))


def test_shared_bodies_travel_once_on_a_thin_link():
    sender = Link(WIDE, lambda data: data[0], body_of=lambda body: body, socket_capacity=lambda: 8000)
    receiver, sent = Link(WIDE, keeps_body=True), []
    sender.received(receiver.take_frame())
    for body in (b"a" * 40_100, b"b" * 5000, b"c" * 30_000):
        for twin in range(20):
            sent.append(bytes([twin]) + body)
            sender.put(body, sent[-1])
    frames = list(iter(sender.take_frame, None))
    assert [data for frame in frames for _, data in receiver.received(frame).envelopes] == sent
    assert sum(map(len, frames)) < 77_000


def must_precede(first, second):
    if first.destination != second.destination:
        return False
    if first.uid.removeprefix("rmb-stream:") == second.uid.removeprefix("rmb-stream:"):
        return True
    return not (first.uid in OWN_FLOWS or second.uid in OWN_FLOWS or first.unordered)


@pytest.mark.parametrize("seed", range(30))
def test_every_order_holds_across_reconnections_and_withdrawals(seed):
    random, wire, sent, came = Random(seed), Wire(), [], []
    for number in range(60):
        uid, size = random.choice([*OWN_FLOWS, *"abcd"]), random.choice([10, 10, 3000, 17_000, 90_000])
        sent.append(envelope(uid, size, random.choice([7, 8]), timestamp=number, unordered=random.random() < 0.3))
        wire.capacity = random.choice([0, 4096, 9000, 9000, 100_000])
        wire.put(sent[-1])
        wire.move(random.randrange(3))
        if (step := random.randrange(15)) == 0:
            came.extend(wire.came)
            again, wire = wire.sender.take_unended(), Wire()
            assert again == sorted(again, key=sent.index)
            wire.put(*again)
        elif step == 1:
            for data in wire.sender.outgoing.withdraw(lambda data: data not in came and random.random() < 0.3):
                sent.remove(data)
        elif step < 5:
            wire.acknowledge()
    wire.capacity = 9000
    wire.move()
    wire.acknowledge()
    assert len(set(wire.came)) == len(wire.came)
    arrived = dict.fromkeys(came + wire.came)
    assert (set(arrived), wire.sender.unended, wire.sender.outgoing.unended_bytes) == (set(sent), 0, 0)
    for early, late in combinations(map(Envelope.FromString, arrived), 2):
        assert early.timestamp < late.timestamp or not must_precede(late, early)
