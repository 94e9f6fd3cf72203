"""Comparison of the hash trees of two versions of an object."""

import random

import pytest

from rmb_peer.bao.core import OutboardStore, encode_outboard
from rmb_peer.bridges.core.parts import CHUNK_LOG, GROUP_BYTES, pieces
from rmb_peer.bridges.objects.tree_parts import gaps, unchanged


def tree_of(content):
    pairs = encode_outboard(content)[1]
    return OutboardStore(lambda *_: b"", lambda at, length: pairs[at : at + length], len(content), CHUNK_LOG)


@pytest.mark.parametrize("seed", range(12))
def test_exactly_the_groups_that_differ_are_left_to_fetch(seed):
    """After changes in place, and growing or shrinking to a tree of another shape."""
    rng = random.Random(seed)
    noise = rng.randbytes(20 * GROUP_BYTES)
    old, new = (bytearray(noise[: rng.randrange(GROUP_BYTES + 1, len(noise))]) for _ in range(2))
    for _ in range(rng.randrange(4)):
        new[rng.randrange(len(new))] ^= 1
    span = range(rng.randrange(2) * GROUP_BYTES, len(new))
    missing = gaps(span, unchanged(tree_of(bytes(old)), tree_of(bytes(new)), span))
    starts = [start for gap in missing for start, _ in pieces(gap.start, gap.stop, GROUP_BYTES)]
    assert starts == [at for at in span[::GROUP_BYTES] if old[at : at + GROUP_BYTES] != new[at : at + GROUP_BYTES]]
