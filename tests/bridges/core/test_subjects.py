"""Subjects and filters as NATS reads them."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.bridges.core.subjects import (
    BadSubject,
    check_filter,
    check_subject,
    common_filter,
    covers,
    intersection,
    matches,
    overlap,
    why_reserved,
    without_covered,
)


@pytest.mark.parametrize(
    ("filter_", "subject", "matched"),
    [
        ("a.*", "a.b", True),
        ("a.*", "a.b.c", False),
        ("a.*.c", "a.b.c", True),
        ("*.c", "a.b.c", False),
        ("a.b", "a.b.c", False),
        ("a.>", "a.b", True),
        ("a.>", "a.b.c", True),
        ("a.>", "a", False),
        (">", "a.b", True),
        ("a.b", "a.b", True),
        ("A.b", "a.b", False),
    ],
)
def test_which_subjects_a_filter_means(filter_, subject, matched):
    assert matches(filter_, subject) is matched


@pytest.mark.parametrize(
    ("first", "second", "common"),
    [("a.b.*", "a.*.c", True), ("a.>", "a", False), ("a.>", "*.b", True), ("a.b", "a.c", False), ("*", "a.b", False)],
)
def test_overlap(first, second, common):
    assert overlap(first, second) is overlap(second, first) is common


@pytest.mark.parametrize("text", ["", ".a", "a.", "a..b", "a b", "a.\tb", "a.*", "a.>", "*", ">", "a\n", "x" * 1025])
def test_what_is_no_subject(text):
    with pytest.raises(BadSubject):
        check_subject(text)


@pytest.mark.parametrize("sign", ["\xa0", "\u3000", "\u200c", "\u200d", "\u200f", "\U0001fae9"])
def test_a_subject_may_have_the_spaces_and_joiners_of_any_script(sign):
    assert check_subject(f"shop.a{sign}b")


@pytest.mark.parametrize("sign", ["\0", "\r", "\x7f", "\x85", "\udcff"])
def test_a_subject_has_no_control_character_or_invalid_byte(sign):
    with pytest.raises(BadSubject):
        check_subject(f"shop.a{sign}b")


@pytest.mark.parametrize("text", ["", "a.\u200b>", "a.>.b", ">.a", "a..>", "a. *"])
def test_what_is_no_filter(text):
    with pytest.raises(BadSubject):
        check_filter(text)


def test_signs_inside_a_token_are_no_wildcards():
    assert check_subject("a*b.c>d") == check_filter("a*b.c>d") == "a*b.c>d"
    assert not matches("a*b", "axb")


TOKENS = ("a", "b")
SUBJECTS = [".".join(parts) for length in (1, 2, 3, 4) for parts in itertools.product(TOKENS, repeat=length)]
FILTERS = st.lists(st.sampled_from(["a", "b", "*"]), min_size=0, max_size=3).flatmap(
    lambda tokens: st.sampled_from([".".join([*tokens, ">"]), ".".join(tokens) or "a"])
)


@given(FILTERS, FILTERS)
def test_overlap_and_covers_agree_with_matches(first, second):
    """Four tokens of two letters are enough to tell filters of three tokens apart."""
    of_first = {subject for subject in SUBJECTS if matches(first, subject)}
    of_second = {subject for subject in SUBJECTS if matches(second, subject)}
    assert overlap(first, second) is bool(of_first & of_second)
    assert covers(first, second) is (of_second <= of_first)
    both = intersection(first, second)
    assert {subject for subject in SUBJECTS if both and matches(both, subject)} == of_first & of_second
    assert both is None or check_filter(both)


@given(st.lists(FILTERS, min_size=1, max_size=5))
def test_fewer_filters_mean_the_same(filters):
    wanted = {subject for subject in SUBJECTS if any(matches(one, subject) for one in filters)}
    fewer = without_covered(filters)
    assert {subject for subject in SUBJECTS if any(matches(one, subject) for one in fewer)} == wanted
    assert len(fewer) <= len(filters)
    wide = check_filter(common_filter(fewer))
    assert all(covers(wide, one) for one in fewer)


@pytest.mark.parametrize("first", ["$JS", "$SYS", "$NRG", "$MQTT", "_INBOX", "_INBOX_app", "_R_"])
def test_system_subjects_are_reserved_for_every_filter(first):
    for filter_ in (">", "*.a", f"{first}.>", f"{first}.a"):
        assert "system subject" in why_reserved(filter_, f"{first}.a")


@pytest.mark.parametrize("first", ["$KV", "$O", "_own"])
def test_other_special_subjects_need_their_first_token_in_the_filter(first):
    assert why_reserved(f"{first}.>", f"{first}.a") is None
    assert why_reserved("*.a", f"{first}.a") is not None
    assert why_reserved(">", f"a.{first}") is None
