"""The order of a page's problems, and the banner above them."""

from rmb_peer.monitoring.status_page.view import View
from rmb_peer.runtime.problems import Problem, Severity

GREEN = View("title", "about", "good", "Messages flow")
WAKING_WARNING = Problem("durable_failed", Severity.WARNING, "failed", "retry"), "first"
WARNING = Problem("disk_low", Severity.WARNING, "low", "free"), "third"
ERROR_THAT_CAN_WAIT = Problem("reload_rejected", Severity.ERROR, "rejected", "correct"), "second"


def test_waking_problems_come_first_whatever_their_severity():
    view = GREEN.with_problems([WARNING, ERROR_THAT_CAN_WAIT]).with_problems([WAKING_WARNING])
    assert [(card.level, card.remedy) for card in view.cards] == [
        ("wakes somebody", "retry"),
        ("can wait", "correct"),
        ("warning", "free"),
    ]
    assert view.problems == ("third", "second", "first")


def test_the_banner_is_not_green_above_a_waking_problem():
    assert GREEN.with_problems([ERROR_THAT_CAN_WAIT]).judged().tone == "good"
    view = GREEN.with_problems([ERROR_THAT_CAN_WAIT, WAKING_WARNING]).judged()
    assert (view.tone, view.state) == ("bad", "1 problem needs attention now. Messages flow")
    assert view.with_problems([WAKING_WARNING]).judged().state == view.state
