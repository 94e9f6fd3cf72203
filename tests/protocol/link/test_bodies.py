"""A body that several envelopes share crosses the link once."""

import os

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rmb_peer.protocol.link.link import Link
from rmb_peer.protocol.link.outcomes import IS_SAFE, LinkBroken, Window
from rmb_peer.protocol.pb.link_pb2 import Frame

WINDOW = Window(1024, 2**26)
BODIES = [b"", *map(os.urandom, (3000, 3000, 65536, 140_000, 400_000))]


class Pair:
    def __init__(self, keeps=True):
        self.sender = Link(WINDOW, lambda data: data[0], body_of=lambda body: body)
        self.receiver = Link(WINDOW, keeps_body=keeps)
        self.sender.received(self.receiver.take_frame())
        self.sent, self.got, self.wire_bytes = [], [], 0

    def put(self, twin, body):
        self.sent.append(b"%c%99d%b" % (twin, len(self.sent), body))
        self.sender.put(body, self.sent[-1])

    def carry(self, frames=10_000):
        for _, frame in zip(range(frames), iter(self.sender.take_frame, None), strict=False):
            self.wire_bytes += len(frame)
            for number, data in self.receiver.received(frame).envelopes:
                self.got.append(data)
                self.receiver.settle(number, IS_SAFE)
        for frame in iter(self.receiver.take_frame, None):
            self.sender.received(frame)


@pytest.mark.parametrize(
    ("which", "count", "keeps", "copies"), [(3, 128, True, 1), (3, 129, True, 2), (5, 20, True, 1), (3, 9, False, 9)]
)
def test_how_often_it_travels(which, count, keeps, copies):
    pair = Pair(keeps)
    for twin in range(count):
        pair.put(twin, BODIES[which])
    pair.carry()
    assert pair.got == pair.sent
    assert pair.wire_bytes // len(BODIES[which]) == copies


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 5), st.integers(1, 3), st.integers(0, 5)), max_size=10))
def test_everything_arrives_whole_and_in_the_order_of_its_conversation(steps):
    pair = Pair()
    for twin, which, count, frames in steps:
        for more in range(count):
            pair.put(twin + more, BODIES[which])
        pair.carry(frames)
    pair.carry()
    assert sorted(pair.got, key=lambda data: data[0]) == sorted(pair.sent, key=lambda data: data[0])
    assert pair.sender.unended == 0


def test_it_is_forgotten_with_the_next_frame_after_the_last_has_ended():
    pair = Pair()
    pair.put(1, BODIES[1])
    pair.carry()
    pair.sender.received(Frame(first=1, envelopes=[b"answer"]).SerializeToString())
    pair.sender.settle(1, IS_SAFE)
    assert Frame.FromString(pair.sender.take_frame()).forget_body


@pytest.mark.parametrize(
    ("keeps", "which", "numbers"),
    [(False, 1, [2]), (True, 0, [2]), (True, 1, [1]), (True, 1, [2, 2]), (True, 1, range(2, 130)), (True, 4, [2, 3])],
    ids=["not offered", "none kept", "not in the frame", "twice", "too often", "too much"],
)
def test_what_breaks_the_link(keeps, which, numbers):
    pair = Pair(keeps)
    pair.put(1, BODIES[which])
    pair.carry()
    frame = Frame(first=2, envelopes=[b"x"] * len(numbers), bodies=[{"number": number} for number in numbers])
    with pytest.raises(LinkBroken):
        pair.receiver.received(frame.SerializeToString())
