"""Values to payloads and back: nothing is rounded, and nothing becomes null that was not."""

import datetime
import json
import math
from dataclasses import dataclass
from enum import Enum
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.sdk.payloads import decode_json, encode

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)


class Colour(Enum):
    RED = "red"


@dataclass
class Reading:
    celsius: Any
    colour: Colour = Colour.RED
    _note: float = math.nan


@given(VALUES)
def test_every_value_comes_back(value: Any) -> None:
    """Integers of any size among them; the standard library reads the same."""
    data = encode(value).data
    assert decode_json(data) == json.loads(data) == value


@pytest.mark.parametrize("number", [2**63, 2**64, -(2**63) - 1, 10**21 + 1, -(10**18) * 9 - 999])
def test_integers_stay_exact(number: int) -> None:
    """Above 64 bits, too, also next to what only one of the two writers knows."""
    assert decode_json(b'{"amount":%d}' % number) == {"amount": number}
    when = datetime.datetime(2026, 1, 2, tzinfo=datetime.UTC)
    assert decode_json(encode([number, when, Reading(1)]).data) == [
        number,
        "2026-01-02T00:00:00+00:00",
        {"celsius": 1, "colour": "red"},
    ]


@pytest.mark.parametrize("number", [math.nan, math.inf, -math.inf])
def test_what_json_cannot_hold_is_refused(number: float) -> None:
    """As `json.dumps(allow_nan=False)` does; also within a data class."""
    for value in (number, {"celsius": number}, [None, (1, number)], Reading(number)):
        with pytest.raises(ValueError, match="must be bytes or JSON-serialisable"):
            encode(value)


def test_null_is_still_a_value() -> None:
    """With everything around it that could be written before."""
    assert encode({"a": None, "b": Reading(None)}).data == b'{"a":null,"b":{"celsius":null,"colour":"red"}}'


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_json_of_other_languages_is_read(encoding: str) -> None:
    """With a byte order mark, with values that Python and JavaScript write, and cut within an emoji."""
    data = '{"a": Infinity, "amount": 1000000000000000000001, "b": "party \\ud83c", "c": "\U0001f389"}'.encode(encoding)
    assert decode_json(data) == {"a": math.inf, "amount": 10**21 + 1, "b": "party \ufffd", "c": "\U0001f389"}


@pytest.mark.parametrize("data", [b"{", b"\xff\xff", b"{'a': 1}", b"[" * 100_000, b"9" * 5000])
def test_anything_else_is_no_json(data: bytes) -> None:
    """Said with the reason of the strict reader."""
    with pytest.raises(ValueError, match="the payload is not JSON: "):
        decode_json(data)
