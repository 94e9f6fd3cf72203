"""Later envelopes overtake an unordered one, whose parts wait for capacity in the socket."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rmb_peer.protocol.link.flows import flow_by_destination
from rmb_peer.protocol.link.link import CAPACITY_CHECK_S, Link
from rmb_peer.protocol.link.outcomes import IS_SAFE, Window
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

WIDE = Window(1000, 100_000_000)


def envelope(uid: int, size: int, *, unordered: bool = False, twin: int = 7) -> bytes:
    message = Envelope(uid=str(uid), cipher=bytes([uid]) * size, unordered=unordered)
    message.destination.twin = twin
    return message.SerializeToString()


class Wire:
    """A sender whose socket has `capacity`, and a receiver that knows nothing of unordered envelopes."""

    def __init__(self) -> None:
        self.capacity = 10_000
        self.sender: Link[bytes] = Link(WIDE, flow_by_destination, socket_capacity=lambda: self.capacity)
        self.receiver: Link[bytes] = Link(WIDE, flow_by_destination)
        self.came: list[bytes] = []
        self.acknowledge()
        self.move()

    def put(self, *envelopes: bytes) -> None:
        for data in envelopes:
            self.sender.put(data, data)

    def move(self, frames: int = 10_000) -> None:
        while frames and (frame := self.sender.take_frame()) is not None:
            frames -= 1
            for number, data in self.receiver.received(frame).envelopes:
                self.came.append(data)
                self.receiver.settle(number, IS_SAFE)

    def acknowledge(self) -> None:
        while (frame := self.receiver.take_frame()) is not None:
            self.sender.received(frame)


def test_later_envelopes_pass_once_the_socket_has_room() -> None:
    wire = Wire()
    large = envelope(0, 900_000, unordered=True)
    later = [envelope(1, 10), envelope(2, 200_000), envelope(3, 20_000, unordered=True)]
    wire.put(large)
    wire.move(3)
    wire.capacity = 0
    assert (wire.sender.take_frame(), wire.sender.wait_s(0.0)) == (None, CAPACITY_CHECK_S)
    wire.put(*later)
    wire.capacity = 10_000
    wire.move()
    assert wire.came == [*later, large]


@pytest.mark.parametrize(("size", "frames"), [(250_500, 1), (600_000, 3)])
def test_a_part_grows_with_the_capacity_up_to_a_frame(size: int, frames: int) -> None:
    wire = Wire()
    wire.capacity = 4_000_000
    wire.put(envelope(0, size, unordered=True))
    assert len(list(iter(wire.sender.take_frame, None))) == frames


def test_an_ordered_envelope_is_not_overtaken() -> None:
    wire = Wire()
    sent = [envelope(0, 300_000), envelope(1, 10)]
    wire.put(*sent)
    wire.move()
    assert wire.came == sent


@pytest.mark.slow
@settings(deadline=None, max_examples=60)
@given(
    st.lists(
        st.tuples(
            st.sampled_from([10, 17_000, 140_000, 600_000]),
            st.booleans(),
            st.sampled_from([7, 8]),
            st.sampled_from([0, 9000, 1_000_000]),
            st.integers(0, 6),
            st.sampled_from(["", "", "acknowledge", "reconnect"]),
        ),
        max_size=10,
    )
)
def test_nothing_is_lost_and_only_unordered_envelopes_are_overtaken(
    steps: list[tuple[int, bool, int, int, int, str]],
) -> None:
    """Also across reconnects, after which the receiving gateway drops duplicates."""
    wire, sent, came = Wire(), [], []
    for uid, (size, unordered, twin, capacity, frames, then) in enumerate(steps):
        sent.append((data := envelope(uid, size, unordered=unordered, twin=twin), unordered, twin))
        wire.capacity = capacity
        wire.put(data)
        wire.move(frames)
        if then == "acknowledge":
            wire.acknowledge()
        elif then == "reconnect":
            assert len(set(wire.came)) == len(wire.came)
            came += wire.came
            again, wire = wire.sender.take_unended(), Wire()
            wire.put(*again)
    wire.capacity = 50_000
    wire.move()
    wire.acknowledge()
    place = {data: index for index, data in enumerate(dict.fromkeys(came + wire.came))}
    assert (set(place), wire.sender.unended) == ({data for data, _, _ in sent}, 0)
    for index, (data, unordered, twin) in enumerate(sent):
        assert unordered or all(place[data] < place[later] for later, _, to in sent[index + 1 :] if to == twin)
