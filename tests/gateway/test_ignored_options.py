"""A misplaced option of `one_way` raises a warning, unless it would have changed nothing."""

import json

import pytest

from rmb_peer.gateway.monitoring.ignored_options import REPORTED_S, IgnoredOptions
from rmb_peer.queues.codec.messages import parse_request

NOW_S = 1_800_000_000  # 2027-01-15T08:00:00Z


def request(**fields):
    return parse_request(json.dumps({"cmd": "remind", "dst": 7, "json": 1, "keep": 60, "key": "k", **fields}).encode())


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"not_before": "2027-01-15T08:01:00Z"}, ["not_before"]),
        ({"not_before": NOW_S + 60, "one_way": {"replace": True}}, ["not_before"]),
        ({"not_before": "tomorrow"}, ["not_before"]),
        ({"not_before": ["noise"]}, ["not_before"]),
        ({"replace": True, "supersede": "true"}, ["replace", "supersede"]),
        ({"not_before": "2027-01-15T08:30:00+01:00"}, []),
        ({"not_before": NOW_S + 1, "one_way": True, "src": "9", "sealed": True}, []),
        ({"not_before": NOW_S + 60, "one_way": {"not_before": "2027-01-15T08:01:00Z"}}, []),
        ({"not_before": None, "replace": False, "supersede": "false"}, []),
    ],
)
def test_only_an_option_that_matters_is_reported(fields, named):
    ignored = IgnoredOptions(lambda: NOW_S)
    ignored.note("uid", request(**fields))
    assert [problem.cause.split("`")[1] for problem in ignored.problems()] == named


def test_the_warning_is_logged_once_and_ends(caplog):
    now_s = NOW_S
    ignored = IgnoredOptions(lambda: now_s)
    for uid in ("first", "second"):
        ignored.note(uid, request(replace=True))
    assert len(caplog.records) == 1
    assert [problem.cause.split()[-1] for problem in ignored.problems()] == ["second"]
    now_s += REPORTED_S
    assert not list(ignored.problems())
