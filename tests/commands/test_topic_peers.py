"""The table of `rmb-peer topic peers`."""

import pytest

from rmb_peer.commands.topic import _row


@pytest.mark.parametrize(("fields", "shown"), [({}, "3"), ({"missed_is_lower_bound": True}, "at least 3")])
def test_an_incomplete_count_of_missed_messages_says_at_least(fields, shown):
    assert shown in _row({"name": "news", "missed": 3} | fields, {})
