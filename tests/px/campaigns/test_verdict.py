"""The judge of the campaigns finds each broken promise."""

import pytest

from tests.px.campaigns.verdict import findings, without_repeats

A1, A2, B1 = b"a 1", b"a 2", b"b 1 more"
RIGHT = [(1, A1), (2, B1), (3, A2)]


@pytest.mark.parametrize(
    ("output", "kinds"),
    [
        (RIGHT, set()),
        (RIGHT[:2], set()),
        (without_repeats(RIGHT + RIGHT[1:]), set()),
        (without_repeats([*RIGHT, (3, b"b 2")]), {"misnumbered"}),
        ([(1, A1), (2, B1), (4, A2)], {"misnumbered"}),
        ([*RIGHT, (4, b"noise")], {"made up"}),
        ([*RIGHT, (4, A2)], {"twice"}),
        (RIGHT[:1], {"lost"}),
        ([(1, B1), (2, A1)], {"moved"}),
        ([(1, A2), (2, B1), (3, A1)], {"out of turn"}),
    ],
)
def test_each_kind_is_found(output, kinds) -> None:
    """Also when all readers agree on it; and readers that do not agree are found by that."""
    known = {A1, A2, B1, b"b 2"}, {A1: None, B1: 2}
    assert {text.split(":")[0] for text in findings({"x": output, "y": output}, *known)} == kinds
    assert any(text.startswith("differs") for text in findings({"x": RIGHT, "y": output}, *known)) == (output != RIGHT)
