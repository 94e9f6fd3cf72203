"""The groups of dead letters, and the command that retries one."""

import json

from rmb_peer.durable.letters.letter import Letter
from rmb_peer.inspection.dead_groups import GROUPS_MAX, OTHER, letter_groups

NAMES = {7: "lisbon", 8: "8@acme"}


def letter(reason="expired", entry="1-0", **fields):
    return Letter(entry, 1.0, "request", reason, json.dumps(fields).encode(), "", "", ending_label="failed")


def test_a_group_ignores_how_its_site_is_written_and_ids_and_durations_in_its_reason():
    letters = [
        letter("error 404", dst=[7], cmd="a"),
        letter("error 500", dst=[7], cmd="a"),
        letter("0c9a2f6e-3d6f-4a53-9a71-0c5d7c6f1c11 ended after 3600 s", dst=[7], cmd="a"),
        letter("other: 1c9a2f6e-3d6f-4a53-9a71-0c5d7c6f1c12 ended after 5 min", "2-0", dst="lisbon", cmd="a"),
        letter("error 404", dst=[7], cmd="b"),
        letter("error 404", dst=[9], cmd="a"),
        Letter("3-0", 3.0, "record", "damaged", b"\xff", "", ""),
    ]
    groups = letter_groups(letters, NAMES)
    assert [one[:3] for one in groups] == [
        (2, "lisbon", "a"),
        *[(1, "lisbon", "a")] * 2,
        (1, "lisbon", "b"),
        (1, "9", "a"),
        (1, "", ""),
    ]
    assert groups[0].id == "2-0" and groups[0].reason.endswith("5 min")


def test_the_number_of_groups_is_bounded_and_every_letter_is_counted():
    groups = letter_groups((letter(cmd=f"c{number}") for number in range(GROUPS_MAX + 50)), {})
    assert (len(groups), groups[0][:2]) == (GROUPS_MAX + 1, (50, OTHER))


def test_a_site_with_a_long_id_has_its_name_too():
    one = letter(dst=[2077926231], cmd="a")
    assert letter_groups([one], {2077926231: "faro"})[0].site == "faro"
