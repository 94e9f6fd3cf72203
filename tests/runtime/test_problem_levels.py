"""The pages, the alert rules and the manual agree on which problems wake somebody."""

import re

from rmb_peer.runtime.problem_levels import ERRORS_THAT_CAN_WAIT, WARNINGS_OF_0_11, wakes
from tests.test_alerts import ROWS, RULES


def test_the_lists_are_those_of_the_alert_rules():
    rules = RULES.read_text()
    assert set(re.search(r'code=~"(.*?)"', rules)[1].split("|")) == WARNINGS_OF_0_11
    assert set("|".join(re.findall(r'code!~"(.*?)"', rules)).split("|")) == ERRORS_THAT_CAN_WAIT


def test_each_problem_has_the_manuals_level():
    assert {(code, severity, "wake" if wakes(code, severity) else "look") for code, severity, _ in ROWS} == ROWS


def test_other_codes_follow_their_severity():
    for code in ("relay_disconnected", "of_a_later_release"):
        assert [wakes(code, severity) for severity in ("warning", "error", "critical")] == [False, True, True]
