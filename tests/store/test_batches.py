"""Splitting independent writes over several requests."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.store.batches import BATCH_BYTES_MAX, in_batches


@given(st.lists(st.integers(0, 6).map(lambda quarters: quarters * BATCH_BYTES_MAX // 4)))
def test_batches_keep_the_order_and_are_as_full_as_the_limit_allows(sizes):
    batches = list(in_batches(sizes, int))
    assert [size for batch in batches for size in batch] == sizes
    assert all(len(batch) == 1 or (batch and sum(batch) <= BATCH_BYTES_MAX) for batch in batches)
    assert all(sum(batch) + following[0] > BATCH_BYTES_MAX for batch, following in pairwise(batches))
