"""What is not TOML gives a reason."""

import pytest

from rmb_peer.runtime.configuration.toml_text import parse_toml


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a = 1\nb = ", "end of document"),
        ("a = 1\nb = \u201cx\n", "line 2, column 5"),
        ("a =\xa01", "line 1.*no-break spaces"),
        ('a = "x\u201d\n', "line 1.*typographic quotes"),
        ("```toml\na = 1\n```", "line 1.*code fences"),
        ("a = " + "9" * 10_000, "digits"),
        ("a = " + "[" * 10_000, "nested too deeply"),
    ],
)
def test_no_toml(text: str, reason: str) -> None:
    """The place in the text as it was given."""
    with pytest.raises(ValueError, match=reason):
        parse_toml(text)
