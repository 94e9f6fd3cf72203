"""Compressed payloads come back unchanged, and no frame can exceed the receiver's limit."""

import random
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.protocol.compression import BYTES_MIN, BadCompression, compress, decompress, link_gains

TEXT = b'{"name": "voltage", "quality": "good"}' * 100


@given(st.binary(min_size=1, max_size=50), st.integers(200, 3000))
def test_round_trip(unit, count):
    """Repetitive data shrinks, and is restored exactly at the limit."""
    frame = compress(memoryview(unit * count))
    assert len(frame) < len(unit) * count
    assert decompress(frame, len(unit) * count) == unit * count


@pytest.mark.parametrize("size", [0, BYTES_MIN - 1, 1000, 1 << 20])
def test_data_that_does_not_shrink_is_left_alone(size):
    """Random data is sent as it is."""
    assert compress(random.Random(size).randbytes(size)) is None


def test_one_byte_over_the_limit_is_rejected():
    """The error names the limit."""
    with pytest.raises(BadCompression, match=str(len(TEXT) - 1)):
        decompress(compress(TEXT), len(TEXT) - 1)


def test_a_huge_frame_is_rejected_without_allocating_it():
    """Memory follows the limit, not the size that the frame declares."""
    frame = compress(bytes(64 << 20))
    tracemalloc.start()
    try:
        with pytest.raises(BadCompression):
            decompress(frame, 1 << 16)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("frame", [b"", b"no frame", compress(TEXT)[:-1], compress(TEXT) + b"x", compress(TEXT) * 2])
def test_anything_but_one_complete_frame_is_rejected(frame):
    """Truncated frames and trailing data are errors."""
    with pytest.raises(BadCompression):
        decompress(frame, 1 << 20)


def test_only_a_link_that_is_known_to_be_fast_goes_uncompressed():
    """A link counts as slow until it is measured."""
    assert [link_gains(rate) for rate in (None, 1e6, 1e9)] == [True, True, False]
