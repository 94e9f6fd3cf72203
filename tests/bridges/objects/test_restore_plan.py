"""Which version of each key a restore selects."""

from datetime import UTC, datetime

import pytest

from rmb_peer.bridges.objects.restore_plan import Stored, deleted, state_at


def time(second):
    return datetime.fromtimestamp(second, UTC)


def version(name, written, left=None):
    return Stored(name[0], name, "", 1, time(written), left and time(left))


TRASH = [version("a1", 10, 20), version("b1", 10, 20), version("a2", 20, 30), version("b2", 40, 50)]
CURRENT = {"a": version("a3", 30), "c": version("c1", 35)}


def test_only_keys_without_an_object_count_as_deleted():
    assert [one.place for one in deleted(TRASH, CURRENT)] == ["b2"]


@pytest.mark.parametrize(
    ("second", "expected"),
    [(9, ""), (10, "a1 b1"), (20, "a1 b1"), (21, "a2"), (31, "a3"), (45, "a3 b2 c1"), (51, "a3 c1")],
)
def test_the_state_at_a_time(second, expected):
    assert sorted(one.place for one in state_at(time(second), TRASH, CURRENT)) == expected.split()
