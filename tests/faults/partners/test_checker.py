"""The checker of the campaign with two networks finds each violation, and nothing else."""

import pytest

from tests.faults.checker import UNANSWERED
from tests.faults.partners.checker import (
    ALWAYS,
    NO_RULE,
    NOT_SHARED,
    SOMETIMES,
    Delivery,
    Flow,
    History,
    Message,
    check,
)

ERROR = "403 denied"


def message(access=ALWAYS, sent_s=1, delivered_s=(2,), outcomes=(None,), is_durable=False, seen=("b", "a@acme")):
    deliveries = [Delivery(at_s, *seen) for at_s in delivered_s]
    return Message(Flow("a", "b", "a@acme", access, is_durable), sent_s, deliveries, list(outcomes))


def rules(*messages, damaged=()):
    """The first 10 s are calm, and the site is not shared from 20 s to 40 s."""
    by_key = {str(number): one for number, one in enumerate(messages)}
    arrivals = sorted((delivery.at_s, key) for key, one in by_key.items() for delivery in one.deliveries)
    history = History(by_key, [key for _, key in arrivals], list(damaged), [(20, 40)], (0, 10))
    return [violation.rule for violation in check(history).violations]


@pytest.mark.parametrize(
    ("changes", "found"),
    [
        ({}, []),
        ({"delivered_s": (), "outcomes": [ERROR]}, []),
        ({"outcomes": [ERROR]}, []),
        ({"delivered_s": (), "outcomes": []}, [UNANSWERED]),
        ({"outcomes": [None, ERROR]}, ["second outcome"]),
        ({"delivered_s": (2, 3)}, ["delivered twice"]),
        ({"delivered_s": ()}, ["response without a delivery"]),
        ({"is_durable": True, "outcomes": [ERROR]}, ["failed instead of waiting"]),
        ({"is_durable": True, "outcomes": [ERROR], "access": SOMETIMES}, []),
        ({"seen": ("b", "a")}, ["wrong receiver or sender's name"]),
        ({"seen": ("c", "a@acme")}, ["wrong receiver or sender's name"]),
        ({"access": NOT_SHARED}, ["delivered although not allowed"]),
        ({"access": NO_RULE, "outcomes": [ERROR]}, ["delivered although not allowed"]),
        ({"access": NO_RULE, "delivered_s": (), "outcomes": [ERROR]}, []),
        ({"access": SOMETIMES, "sent_s": 25.1, "delivered_s": (39,)}, ["delivered after an unshare"]),
        ({"access": SOMETIMES, "sent_s": 24.9, "delivered_s": (26,)}, []),
        ({"access": SOMETIMES, "sent_s": 30, "delivered_s": (41,)}, []),
        ({"sent_s": 30, "delivered_s": (31,)}, []),
    ],
)
def test_one_message(changes, found):
    assert rules(message(**changes)) == found


@pytest.mark.parametrize(
    ("start_s", "is_durable", "found"), [(1, False, ["out of order"]), (11, False, []), (11, True, ["out of order"])]
)
def test_only_plain_requests_may_overtake_and_only_under_faults(start_s, is_durable, found):
    first = message(sent_s=start_s, delivered_s=[start_s + 3], is_durable=is_durable)
    second = message(sent_s=start_s + 1, delivered_s=[start_s + 2], is_durable=is_durable)
    assert rules(first, second) == found


def test_flows_have_no_order_between_them():
    assert rules(message(delivered_s=[4], is_durable=True), message(delivered_s=[3])) == []


def test_a_payload_that_nobody_sent():
    assert rules(damaged=["7"]) == ["damaged or unknown payload"]
