"""The rules for a bucket's copy, on made-up contents."""

import pytest

from tests.faults.bridges.checker import Status
from tests.faults.bridges.copy_checker import CopyChecker

OLD = {"k": "old"}
NEW = {"k": "new"}
LEFT_OUT = Status("", (("k", "another object has its key here"),), 1)


@pytest.mark.parametrize(
    ("known", "origin", "targets", "expected"),
    [
        ({}, NEW, [OLD, {}, {}, NEW], ["wrong deletion"]),
        ({}, NEW, [OLD, {}, NEW], []),
        ({"removable": {("k", "old")}}, NEW, [OLD, {}, {}, NEW], []),
        ({}, {}, [OLD, {}, {}], []),
        ({}, NEW, [OLD], ["loss"]),
        ({}, {}, [OLD], ["loss"]),
        ({"restored": {("k", "old")}}, NEW, [OLD], []),
        ({"local": OLD}, NEW, [OLD], []),
        ({"local": OLD}, NEW, [OLD, NEW], ["overwritten"]),
        ({"local": OLD}, {}, [OLD, {}, {}], ["wrong deletion"]),
        ({"withheld": {("k", "new")}}, NEW, [NEW], ["leak"]),
        ({"unpublished": ("k",)}, NEW, [NEW], ["loss"]),
        ({"unsubscribed": ("k",)}, NEW, [OLD], []),
    ],
)
def test_verdict_while_the_status_calls_the_object_left_out(known, origin, targets, expected):
    checker = CopyChecker("bucket", published={*OLD.items(), *NEW.items()}, **known)
    for number, target in enumerate(targets):
        checker.sample(5 * number, LEFT_OUT, origin, target)
    checker.finish(20, LEFT_OUT)
    assert [one.kind for one in checker.violations] == expected


@pytest.mark.parametrize(("healthy_s", "expected"), [(18, []), (25, ["healthy while behind"])])
def test_a_backlog_after_an_outage_has_limited_time(healthy_s, expected):
    checker = CopyChecker("bucket")
    for now_s in range(60 + healthy_s):
        checker.sample(now_s, Status("offline" if now_s < 60 else ""), NEW, {})
    assert [one.kind for one in checker.violations] == expected
