"""Base64 as strict as the Rust gateway's (spec rmb 5.2)."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.queues.codec import base64_text


@given(st.binary())
def test_round_trip_with_and_without_padding(data: bytes) -> None:
    """What is written reads back, and padding may be absent."""
    text = base64_text.encode(data)
    assert text == base64.b64encode(data).decode()
    assert base64_text.decode(text) == data
    assert base64_text.decode(text.rstrip("=")) == data


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a", "invalid length"),
        ("aGVsbG8==", "wrong number of padding"),
        ("aGVsbG8===", "padding"),
        ("=", "wrong number of padding"),
        ("====", "misplaced padding"),
        ("aGVs bG8=", "a space: perhaps a +"),
        ("aGVsbG8= ", "a space"),
        ("aGVsbG8=\n", r"contains '\\n'"),
        ("aGVsbG9=", "bits left over"),
        ("aGVsbG9", "bits left over"),
        ("-_-_", "contains '-'"),
        ("é", r"contains '\\xe9'"),
        ("AA=A", "misplaced padding"),
    ],
)
def test_anything_else_is_an_error(text: str, reason: str) -> None:
    """Excess padding, white space, foreign characters and bits left over are refused, each by its name."""
    with pytest.raises(ValueError, match=reason):
        base64_text.decode(text)


@given(st.text())
def test_noise_never_crashes(text: str) -> None:
    """Any text decodes or raises ValueError; what decodes is what encoding gives back."""
    try:
        data = base64_text.decode(text)
    except ValueError:
        return
    assert base64_text.encode(data).rstrip("=") == text.rstrip("=")
