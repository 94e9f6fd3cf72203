"""Sampling while a server is offline."""

from types import SimpleNamespace
from unittest.mock import Mock

from tests.faults.bridges.checker import Message, Status
from tests.faults.bridges.flows import StreamFlow
from tests.faults.bridges.processes import Unavailable


def test_a_skip_that_is_reported_while_the_origin_is_offline_still_counts():
    """The origin was killed after the bridge had read a message, and before the campaign had."""
    origin = Mock(nats=Mock(read=Mock(side_effect=[Unavailable(), [Message(1, b"s.*.7", b"", "")]])))
    target = Mock(nats=SimpleNamespace(read=lambda *_: []), stream_status=lambda _: Status("", ((1, "wildcard"),), 1))
    flow = StreamFlow("S", origin, target, seed=1, is_odd=True, dedupe_s=1)
    flow.sample(lambda: 0)
    assert not flow.is_settled
    flow.sample(lambda: 1)
    assert flow.is_settled
    assert flow.checker.skipped == {7: "wildcard"}
