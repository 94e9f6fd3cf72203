"""Stalled bodies do not force small reads, and so small frames, on a body that flows."""

from rmb_peer.connections.core.limits import BUFFERED_BYTES, PART_BYTES_MAX
from rmb_peer.http.sized_reads import READ_BYTES_MIN, ReadBudget


def test_a_body_that_flows_gets_large_steps_from_a_bounded_reserve():
    budget = ReadBudget()
    for _ in range(200):
        budget.held_bytes += 2 * budget.step_bytes_after(BUFFERED_BYTES)
    assert (budget.step_bytes_after(0), budget.step_bytes_after(2**23)) == (READ_BYTES_MIN, PART_BYTES_MAX)
    for _ in range(200):
        budget.held_bytes += 2 * budget.step_bytes_after(2**23)
    assert budget.step_bytes_after(2**23) == READ_BYTES_MIN
