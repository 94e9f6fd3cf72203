"""A named barrier counts only the signals of its own round."""

import random
import time

import pytest

from rmb_peer.remaphore.core.rounds import Round
from rmb_peer.remaphore.diagnostics import StderrWriter

PEERS = [bytes([number]) for number in range(8)]


@pytest.mark.parametrize("seed", range(10))
def test_night_after_night_only_that_nights_signals_count(seed):
    chance = random.Random(seed)
    record = None
    stored = []
    for night in range(100, 2000, 100):
        signals = [(peer, night + place) for place, peer in enumerate(chance.sample(PEERS, 8))]
        in_time = signals[: chance.randint(1, 8)]
        this_round = Round(record, night + chance.randint(-1, len(in_time)))
        assert [signal for signal in stored + in_time if this_round.judge(*signal) == "counts"] == in_time
        record = this_round.record(PEERS)
        stored += signals


def test_a_peer_that_was_down_counts_once_the_next_round_has_begun():
    record = Round(None, 0).record([b"down"])
    assert Round(record, 100).judge(b"down", 99) == "late"
    assert Round(record, 100).judge(b"down", 101) == "counts"
    begun = Round(record, 100)
    assert [begun.judge(b"up", 98), begun.judge(b"down", 99)] == ["counts", "counts"]


@pytest.mark.parametrize(
    ("retention", "delay", "verdict"), [(12, 1, "late"), (12, 12, "late"), (12, 23, "counts"), (0, 23, "late")]
)
def test_a_peer_that_missed_a_night_may_be_the_first_of_the_next(retention, delay, verdict):
    first = Round(None, 100, retention)
    first.judge(b"up", 100)
    second = Round(first.record([b"up", b"down"]), 124, retention)
    assert second.judge(b"down", 100 + delay) == verdict


@pytest.mark.parametrize("record", [b"x", b"[]", b"{}", b'{"used": 1}', b'{"used": {"a": Infinity}}'])
def test_a_damaged_record_is_not_taken_for_none(record):
    with pytest.raises(ValueError, match=r"."):
        Round(record, 0)


def test_only_the_age_of_an_old_signal_is_logged(capfd):
    for hours in (-1, 0, 23):
        StderrWriter("remaphore").log_age(time.time_ns() - hours * 3601 * 10**9)
    (line,) = capfd.readouterr().err.splitlines()
    assert "23h ago" in line
