"""Which responses of a partner's site raise `calls_failing` at the caller."""

from itertools import count

import pytest

from rmb_peer.gateway.monitoring.partner_calls import PartnerCalls
from rmb_peer.queues.base import PendingRequest

STOCK = PendingRequest("uid", None, "replies", 60, (7,), command="stock")


@pytest.mark.parametrize(
    ("sent", "codes", "is_reported"),
    [
        (STOCK, [None, 403, 500, 599], True),
        (STOCK, [None, 403, 403], False),
        (STOCK, [404, 403, 403, 403], False),
        (STOCK, [None, 500, 500, 404, 500], False),
        (STOCK, [None, 500, 500, 500, None], False),
        (STOCK._replace(stream=True), [None, 500, 500, 500], False),
        (STOCK._replace(command="rmb.cancel"), [None, 403, 403, 403], False),
    ],
)
def test_only_lasting_failures_of_a_command_that_has_worked_count(sent, codes, is_reported):
    calls = PartnerCalls(None, {7: "depot@globex"}.get, count(0, 60).__next__)
    for code in codes:
        calls.responded(7, sent, code)
        calls.responded(8, sent, None)
    assert [problem.subject for problem in calls.problems()] == ["depot@globex:stock"] * is_reported
