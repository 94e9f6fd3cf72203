"""The saved state of a stream."""

from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.progress import SKIPPED_MAX, Progress
from rmb_peer.bridges.core.records import Record


def record(sequence, time_ns=1):
    return Record("n", bytes(32), "S", 1, sequence, time_ns, "a", (), b"")


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 30))))
def test_progress_knows_exactly_what_is_done(operations):
    progress, done = Progress(Position(1)), set()
    for from_author, sequence in operations:
        if from_author:
            progress.advance(Position(1, sequence, 1))
            done |= set(range(1, sequence + 1))
        elif progress.new_of_holder([record(sequence)]):
            progress.add(record(sequence))
            done.add(sequence)
        progress = Progress.from_text(progress.to_text())
        assert {one for one in range(1, 33) if not progress.new_of_holder([record(one)])} == done
        assert progress.reached.sequence == min(set(range(1, 33)) - done) - 1
        assert progress.ahead.count_below(20) == sum(progress.position.sequence < one < 20 for one in done)


def test_records_of_a_holder_do_not_hide_those_that_replaced_them():
    progress = Progress(Position(1, 1, 10))
    for sequence in (2, 3, 4):
        progress.add(record(sequence, 10 * sequence))
    restored = [record(2, 20), record(3, 50), record(4, 60)]
    assert progress.new_of_author(restored) == restored[1:]
    assert (progress.reached.sequence, progress.generation) == (2, 1)


def test_the_state_of_an_earlier_release_is_read():
    progress = Progress.from_text('{"position": "7 12", "local": {"A": 3}}')
    assert (progress.position, progress.reached, progress.local) == (Position(7, 12), Position(7, 12), {"A": 3})


def test_all_skipped_records_are_counted_and_the_latest_are_named():
    progress = Progress()
    for sequence in range(1, 101):
        progress.skip(record(sequence), "why")
    assert progress.skipped_total == 100
    assert [sequence for sequence, _ in progress.skipped] == list(range(101 - SKIPPED_MAX, 101))
