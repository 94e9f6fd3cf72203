"""The saved state of a stream."""

from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.progress import SKIPPED_MAX, Progress


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 30))))
def test_progress_knows_exactly_what_is_done(operations):
    progress, done = Progress(), set()
    for from_author, sequence in operations:
        if from_author:
            progress.advance(sequence)
            done |= set(range(1, sequence + 1))
        elif not progress.is_done(sequence):
            progress.add(sequence)
            done.add(sequence)
        progress = Progress.from_text(progress.to_text())
        assert {one for one in range(1, 33) if progress.is_done(one)} == done
        assert progress.position.sequence + 1 not in done
        assert progress.ahead.count_below(20) == sum(progress.position.sequence < one < 20 for one in done)


def test_the_state_of_an_earlier_release_is_read():
    assert Progress.from_text('{"position": "7 12", "local": {"A": 3}}') == Progress(Position(7, 12), local={"A": 3})


def test_all_skipped_records_are_counted_and_the_latest_are_named():
    progress = Progress()
    for sequence in range(1, 101):
        progress.skip(sequence, "why")
    assert progress.skipped_total == 100
    assert [sequence for sequence, _ in progress.skipped] == list(range(101 - SKIPPED_MAX, 101))
