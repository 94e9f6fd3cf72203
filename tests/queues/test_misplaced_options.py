"""A misplaced option of `one_way` is error 400, unless it would have changed nothing."""

import json
import time

import pytest

from rmb_peer.queues.codec.messages import MalformedMessage, parse_request

NOW_S = 1_800_000_000  # 2027-01-15T08:00:00Z


def request(**fields):
    return parse_request(json.dumps({"cmd": "remind", "dst": 7, "json": 1, "keep": 60, "key": "k", **fields}).encode())


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"not_before": "2027-01-15T08:01:00Z"}, "not_before"),
        ({"not_before": NOW_S + 60, "one_way": {"replace": True}}, "not_before"),
        ({"not_before": "tomorrow"}, "not_before"),
        ({"not_before": ["noise"]}, "not_before"),
        ({"replace": True}, "replace"),
        ({"supersede": "true"}, "supersede"),
        ({"not_before": "2027-01-15T08:30:00+01:00"}, None),
        ({"not_before": NOW_S + 1, "one_way": True, "src": "9", "sealed": True}, None),
        ({"not_before": NOW_S + 60, "one_way": {"not_before": "2027-01-15T08:01:00Z"}}, None),
        ({"not_before": None, "replace": False, "supersede": "false"}, None),
    ],
)
def test_only_an_option_that_matters_is_rejected(monkeypatch, fields, named):
    monkeypatch.setattr(time, "time", lambda: NOW_S)
    if not named:
        assert request(**fields).durability
        return
    with pytest.raises(MalformedMessage, match=f"`{named}` belongs inside `one_way`") as caught:
        request(**fields)
    assert (caught.value.code, caught.value.is_durable) == (400, True)


def test_a_plain_request_does_not_run_before_its_time_either():
    with pytest.raises(MalformedMessage, match="`not_before` belongs inside `one_way`"):
        parse_request(b'{"cmd":"remind","dst":7,"json":1,"ret":"r","not_before":"2999-01-01T00:00:00Z"}')
