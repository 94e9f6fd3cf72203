"""The checker finds each violation, and nothing in a correct history."""

import math

import pytest

from tests.faults.checker import Violation
from tests.faults.operations.checker import DURABLE_REQUEST, ONE_WAY, REQUEST, History, Message, Seen, Status, check

SOON, LATE = Seen(2, 1.9), Seen(100, 99.9)
ERROR = Seen(2, 1.9, "413 too large")


def message(kind=ONE_WAY, key="A:0", sender="A", **fields):
    return Message(key, kind, sender, "action", **{"accepted_s": 1, "due_s": 200} | fields)


def history(*messages, arrivals=(), statuses=()):
    return History({one.key: one for one in messages}, list(arrivals), list(statuses))


def rules(*messages, **more):
    return [violation.rule for violation in check(history(*messages, **more)).violations]


@pytest.mark.parametrize(
    ("one", "state"),
    [
        (message(deliveries=[SOON]), "delivered"),
        (message(deliveries=[SOON, LATE], leased=True), "delivered"),
        (message(dead_letters=[ERROR], may_fail=True), "failed"),
        (message(due_s=math.inf), "waiting"),
        (message(REQUEST, deliveries=[SOON], responses=[SOON]), "delivered"),
        (message(REQUEST, deliveries=[SOON], responses=[ERROR], may_fail=True), "failed"),
        (message(DURABLE_REQUEST, deliveries=[SOON], due_s=math.inf), "waiting"),
    ],
)
def test_an_accepted_message_has_one_state(one, state):
    result = check(history(one))
    assert not result.violations
    assert +result.counts == {f"{one.kind}: accepted": 1, f"{one.kind}: {state}": 1}


@pytest.mark.parametrize(
    ("one", "rule"),
    [
        (message(), "neither delivered nor failed"),
        (message(may_fail=True), "neither delivered nor failed"),
        (message(REQUEST), "no response or error"),
        (message(DURABLE_REQUEST, deliveries=[SOON]), "no response or error"),
        (message(DURABLE_REQUEST, dead_letters=[ERROR], may_fail=True), "no response or error"),
        (message(deliveries=[SOON, LATE]), "delivered twice"),
        (message(deliveries=[SOON, LATE], accepted_s=math.inf), "delivered twice"),
        (message(REQUEST, deliveries=[SOON], responses=[SOON, ERROR], leased=True), "second response"),
        (message(dead_letters=[ERROR, ERROR], may_fail=True), "second dead letter"),
        (message(deliveries=[SOON], dead_letters=[ERROR], may_fail=True), "both delivered and a dead letter"),
        (message(dead_letters=[ERROR]), "failed without a cause (413 too large)"),
        (message(REQUEST, responses=[ERROR]), "failed without a cause (413 too large)"),
        (message(REQUEST, responses=[SOON]), "response without a delivery"),
        (message(deliveries=[LATE], due_s=99), "held up"),
    ],
)
def test_a_violation_of_one_message(one, rule):
    assert rules(one) == [rule]


def test_a_message_that_was_not_accepted_may_vanish():
    result = check(history(message(accepted_s=math.inf)))
    assert not result.violations
    assert not +result.counts


@pytest.mark.parametrize(
    ("first", "expected"),
    [
        ({}, ["out of order"]),
        ({"kind": DURABLE_REQUEST, "responses": [SOON]}, ["out of order"]),
        ({"ordering_key": "other"}, []),
        ({"sender": "B"}, []),
        ({"command": "other"}, []),
        ({"leased": True}, []),
        ({"accepted_s": math.inf}, []),
        ({"kind": REQUEST, "responses": [SOON]}, []),
    ],
)
def test_order_is_per_program_and_ordering_key(first, expected):
    both = message(deliveries=[SOON], **first), message(key="A:1", deliveries=[SOON])
    assert rules(*both, arrivals=["A:0", "A:1"]) == []
    assert rules(*both, arrivals=["A:1", "A:0"]) == expected


@pytest.mark.parametrize(
    ("deliveries", "statuses", "is_violated"),
    [
        ([LATE], [(31, True), (40, True)], True),
        ([], [(31, True), (40, True)], True),
        ([LATE], [(30.9, True), (40, True)], False),
        ([LATE], [(31, True), (40, False), (50, True)], False),
        ([LATE], [(31, False), (40, False)], False),
        ([LATE], [(90, True), (99, True)], False),
        ([Seen(100, 20)], [(31, True), (40, True)], False),
    ],
)
def test_the_status_is_not_healthy_while_a_message_is_stuck(deliveries, statuses, is_violated):
    """In the last row the program was slow to look, so the message may have arrived long before."""
    checks = [Status(began_s, began_s + 1, healthy) for began_s, healthy in statuses]
    found = rules(message(deliveries=deliveries, due_s=math.inf), statuses=checks)
    assert found == ["stuck while the status is healthy"] * is_violated


def test_an_incident_is_a_violation():
    incident = Violation("exited by itself", "action", "relay 1", 3)
    assert check(History(incidents=[incident])).violations == [incident]
