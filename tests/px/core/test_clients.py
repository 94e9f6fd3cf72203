"""The table of clients: once, in turn, and bounded."""

from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.px.core import clients
from rmb_peer.px.core.entries import Batch, Submission
from rmb_peer.px.core.state import State


def apply(state: State, client: bytes, seq: int, count: int = 1) -> int:
    """How many of the messages are taken."""
    return sum(len(new.data) for new in state.apply(Batch((Submission(client, seq, (b"",) * count, "a"),), 0)))


def test_each_message_counts_once_and_in_turn() -> None:
    """A repetition and a gap are both skipped."""
    state = State()
    steps = [(b"x", 1), (b"x", 1), (b"x", 3), (b"y", 1), (b"x", 1, 3)]
    assert [apply(state, *step) for step in steps] == [1, 0, 0, 1, 2]
    assert state.clients.numbers(b"x", 1, 3) == (1, 3, 4)


@given(st.lists(st.tuples(st.sampled_from([b"x", b"y", b"z"]), st.integers(1, 3), st.booleans()), max_size=40))
def test_old_numbers_and_old_clients_are_forgotten(steps) -> None:
    """In the order of the log, so that every member forgets the same clients, with snapshots or without."""
    state, model = State(), {}
    with patch.multiple(clients, CLIENTS_MAX=2, RECEIPTS_MAX=3):
        for client, count, snapshot in steps:
            numbers = model.pop(client, [])
            model[client] = [*numbers, *range(state.number + 1, state.number + 1 + count)]
            model = dict(list(model.items())[-2:])
            assert apply(state, client, len(numbers) + 1, count) == count
            if snapshot:
                state.load(state.snapshot(1))
            told = state.clients.numbers(client, 1, len(model[client]))
            assert list(told[told.count(0) :]) == model[client][told.count(0) :]
            assert all(told[-count:])
            assert len(state.clients.receipts()) <= 5
