"""A job waits at a full subject only while the consumer makes progress."""

import pytest

from rmb_peer.bridges.core.subject_waits import TAKEN_S, TRIAL_PAUSE_S, TRIAL_S, SubjectWaits


def queue(first=1, last=9, messages=9, **config):
    return {"state": {"first_seq": first, "last_seq": last, "messages": messages}, "config": config}


def take(waits, subject, now_s):
    for count in (3, 2, 3):
        waits.counted(subject, count, now_s)


@pytest.mark.parametrize(
    ("taken", "max_age", "limit_s"), [("other", 0, TRIAL_S), ("a", 0, TAKEN_S), ("a", 20_000_000_000, 10)]
)
def test_a_wait_without_progress_ends(taken, max_age, limit_s):
    waits = SubjectWaits()
    take(waits, taken, 0)
    found = [waits.may_wait("a", queue(max_age=max_age), 0, now_s) for now_s in (0, limit_s - 1, limit_s)]
    assert found == [True, True, False]


@pytest.mark.parametrize(
    ("later", "is_progress"), [(queue(messages=8), True), (queue(first=2, last=10), True), (queue(last=50), False)]
)
def test_only_work_on_earlier_jobs_is_progress(later, is_progress):
    waits = SubjectWaits()
    assert waits.may_wait("a", queue(), 0, 0)
    assert waits.may_wait("a", later, 0, TRIAL_S) == is_progress


def test_a_stopped_worker_costs_one_wait_until_it_returns():
    waits = SubjectWaits()
    take(waits, "b", 0)
    assert waits.may_wait("a", queue(), 0, 0)
    assert not any(waits.may_wait(subject, queue(), 0, TRIAL_S) for subject in "abc")
    later_s = TRIAL_S + TRIAL_PAUSE_S
    assert [waits.may_wait(subject, queue(), 0, later_s) for subject in "ac"] == [False, True]
    take(waits, "a", later_s)
    assert waits.may_wait("a", queue(), 0, later_s)
