"""Pieces of an object: how long they are, and their bytes in an answer."""

import pytest

from rmb_peer.bridges.core.object_requests import bytes_answer, read_bytes_answer
from rmb_peer.bridges.core.parts import piece_bytes
from rmb_peer.protocol.pb import bridge_pb2 as pb


@pytest.mark.parametrize(
    ("start", "bytes_per_s", "length"), [(0, 0, 4), (0, 63, 8), (0, 64, 16), (0, 1e9, 64), (72, 1e9, 8), (65, 1e9, 63)]
)
def test_pieces_grow_with_the_rate_and_end_with_a_subtree(start, bytes_per_s, length):
    """Also where a part begins in the middle of one."""
    assert piece_bytes(start, bytes_per_s, 4, 64) == length


@pytest.mark.parametrize("size", [1, 125, 126, 127, 128, 16_380, 16_381, 16_384, 1 << 21])
def test_an_answer_with_one_piece_is_that_of_the_library(size):
    """At each length at which a length takes another byte; whatever length was expected."""
    data = b"x" * size
    answer = bytes_answer([data])
    assert answer == pb.BytesAnswer(pieces=[{"data": data}]).SerializeToString()
    assert read_bytes_answer(answer, size) == read_bytes_answer(answer, size + 1) == [data]
    assert read_bytes_answer(bytes_answer([data.decode()]), size) == [data.decode()]
