"""The rules for jobs find each violation, and accept what the reference allows."""

import pytest

from tests.faults.bridges.checker import JobChecker, Message, Run, Status

FIRST = Run("a", 1, 100.0)
SECOND = Run("b", 2, 101.0)
THIRD = Run("a", 3, 102.0)
ALL = [FIRST, SECOND, THIRD]
REPEATED = [*ALL, Run("a", 1, 200.0)]


@pytest.mark.parametrize(
    ("runs", "settings", "expected"),
    [
        (ALL, {}, []),
        ([FIRST, THIRD, SECOND], {}, []),
        ([THIRD, FIRST, SECOND], {}, ["order"]),
        ([FIRST, THIRD], {}, ["healthy while behind", "loss"]),
        ([FIRST, THIRD], {"shared": {"a"}}, []),
        (REPEATED, {}, ["duplicate"]),
        (REPEATED, {"interruptions": [(101, 101)]}, []),
        (REPEATED, {"interruptions": [(50, 150)]}, []),
        (REPEATED, {"interruptions": [(90, 90), (199, 199)]}, ["duplicate"]),
        (ALL, {"drains": True}, ["not drained"]),
    ],
)
def test_violations(runs, settings, expected):
    checker = JobChecker("J", accepted={1: "a", 2: "b", 3: "a"}, **{"shared": {"a", "b"}} | settings)
    for now_s in (0, 40):
        checker.sample(now_s, Status(), [Message(1, b"j.a.1", b"", "")], runs)
    checker.finish(40, Status())
    assert [one.kind for one in checker.violations] == expected
