"""What a subscriber does with a response from the publisher."""

import pytest

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.positions import Position, VerifiedResponse
from rmb_peer.bridges.core.reply_checks import action_for, checked_step
from rmb_peer.bridges.core.requests import NUMBER_MAX, Reply

CURSOR = Position(5, 10)
TOO_LARGE = f"twin 7 sent a sequence or incarnation above {NUMBER_MAX}"
AHEAD = "twin 7 responded from sequence 11, not 10"
OLD_RELEASE = "twin 7 has ignored `start`: upgrade to 0.11.0 or later"

# The response's fields, whether it is the first, whether the start is `all`; the outcome.
TABLE = {
    "first": ({"after": 10}, True, True, "read"),
    "later": ({"after": 10, "through_time_ns": 1}, False, True, "read"),
    "first, overlapping": ({"after": 9, "through_time_ns": 1}, True, True, "read"),
    "first, leaving a gap": ({"after": 11}, True, True, AHEAD),
    "later, overlapping": ({"after": 9, "through_time_ns": 1}, False, True, "restart"),
    "later, leaving a gap": ({"after": 11, "through_time_ns": 1}, False, True, "restart"),
    "later, without a time": ({"after": 9}, False, True, "read"),
    "first, moved": ({"moved": True, "after": 11}, True, True, "move"),
    "later, moved": ({"moved": True, "after": 10}, False, True, "restart"),
    "moved to the start": ({"moved": True}, True, False, "move"),
    "start ignored": ({"after": 10}, True, False, OLD_RELEASE),
    "largest sequence": ({"through": NUMBER_MAX}, True, True, "read"),
    "moved too far": ({"moved": True, "through": NUMBER_MAX + 1}, True, True, TOO_LARGE),
    "incarnation too large": ({"incarnation_ns": NUMBER_MAX + 1}, False, True, TOO_LARGE),
}


@pytest.mark.parametrize("case", TABLE)
def test_what_follows_a_response(case):
    fields, is_first, starts_at_all, expected = TABLE[case]
    try:
        outcome = action_for(Reply(**fields), CURSOR, "twin 7", is_first=is_first, starts_at_all=starts_at_all)
    except BadRecord as error:
        outcome = str(error).removeprefix(str(BadRecord("")))
    assert outcome == expected


def test_a_verified_response_advances_the_position_only_without_a_gap():
    assert checked_step(CURSOR, VerifiedResponse(5, 10, (), 12), "twin 7", "S").end == Position(5, 12)
    assert checked_step(CURSOR, VerifiedResponse(5, 11, (), 12), "twin 7", "S") is None
    with pytest.raises(BadRecord, match="twin 7 has an older stream S"):
        checked_step(CURSOR, VerifiedResponse(4, 10, (), 12), "twin 7", "S")
    with pytest.raises(BadRecord, match=TOO_LARGE):
        checked_step(CURSOR, VerifiedResponse(5, 10, (), NUMBER_MAX + 1), "twin 7", "S")
