"""Messages come out whole however the bytes are cut, and an idle connection keeps none of them."""

import tracemalloc

from hypothesis import given
from hypothesis import strategies as st
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.server import ServerProtocol

from rmb_peer.transport.fragments import Fragments


def heard(parser, fragments, data):
    parser.receive_data(data)
    return [whole for whole in map(fragments.add, parser.events_received()) if whole is not None]


@given(st.lists(st.lists(st.binary(max_size=200), min_size=1, max_size=3), max_size=4), st.integers(1, 300))
def test_fragments_are_joined_around_control_frames(messages, read_bytes):
    frames, expected = [], []
    for parts in messages:
        for index, part in enumerate(parts):
            opcode = Opcode.CONT if index else Opcode.BINARY
            frames += Frame(Opcode.PING, b"p"), Frame(opcode, part, fin=index == len(parts) - 1)
            expected.append((Opcode.PING, b"p"))
        expected.append((Opcode.BINARY, b"".join(parts)))
    data = b"".join(frame.serialize(mask=True) for frame in frames)
    parser, fragments = ServerProtocol(state=State.OPEN), Fragments()
    reads = (data[at : at + read_bytes] for at in range(0, len(data), read_bytes))
    assert [whole for read in reads for whole in heard(parser, fragments, read)] == expected


def test_only_the_received_part_of_an_unfinished_frame_is_held():
    data = Frame(Opcode.BINARY, bytes(2**20)).serialize(mask=True)
    parser, fragments = ServerProtocol(state=State.OPEN), Fragments()
    tracemalloc.start()
    try:
        assert len(heard(parser, fragments, data)) == 1
        assert heard(parser, fragments, data[:1000]) == []
        assert tracemalloc.get_traced_memory()[0] < 2**16
    finally:
        tracemalloc.stop()
