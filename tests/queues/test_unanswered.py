"""Which responses are worth gathering."""

import pytest

from rmb_peer.queues.lists.unanswered import BACKLOG_MIN, Unanswered


@pytest.mark.parametrize(
    ("mark", "count", "after_s", "expected"),
    [
        ("1", BACKLOG_MIN, 0.001, True),
        ("1", BACKLOG_MIN - 1, 0.001, False),
        ("1", BACKLOG_MIN, 0.1, False),
        ("other", BACKLOG_MIN, 0.001, False),
        ("unknown", BACKLOG_MIN, 0.001, False),
    ],
)
def test_only_a_command_with_a_backlog_and_quick_responses(mark, count, after_s, expected) -> None:
    unanswered = Unanswered()
    unanswered.add("single", "other", 200)
    for number in range(count + 1):
        unanswered.add("busy", str(number), 200)
    unanswered.answered("0", 100)
    assert unanswered.is_in_quick_backlog(mark, 100 + after_s) is expected
