"""Text as people copy it; what can be parsed already is never changed."""

import json
import tomllib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.runtime.configuration.copied_text import parse_copied, parse_toml

MEANT = {"relay": ["wss://a", "wss://b"], "workers": 2, "data": "it\u2019s here"}


@pytest.mark.parametrize(
    "text",
    [
        'relay = ["wss://a", "wss://b"]\nworkers = 2\ndata = "it\u2019s here"',
        "relay = [\u201cwss://a\u201d, \u201cwss://b\u201d]\nworkers = 2\ndata = \u201eit\u2019s here\u201c",
        '\xa0relay =\xa0["wss://a", "wss://b"]\nworkers\xa0= 2\xa0\ndata = "it\u2019s here"',
        '```toml\nrelay = ["wss://a", "wss://b"]\nworkers = 2\ndata = "it\u2019s here"\n```\n',
    ],
)
def test_what_pages_and_word_processors_make_of_it(text: str) -> None:
    """Quotes, hard blanks and fences; what stands inside of quotes stays."""
    assert parse_toml(text) == MEANT


def test_what_stands_in_quotes_is_not_touched() -> None:
    """Although the text is read a second time, because of the blank before `b`."""
    text = "a = \"x  =\xa0y\" # \u201cno\u201d\n\xa0b = 1\nc = '''\n```\n\xa0'''"
    assert parse_toml(text) == {"a": "x  =\xa0y", "b": 1, "c": "```\n\xa0"}


def test_other_formats() -> None:
    """The error is that of the text as it was given."""
    assert parse_copied(json.loads, '```json\n{\xa0"a": \u201cb\u201d}\n```') == {"a": "b"}
    with pytest.raises(ValueError, match="line 1 column 1"):
        parse_copied(json.loads, "```\n{")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a = 1\nb = ", "end of document"),
        ("a = 1\nb = \u201cx\n", "line 2, column 5"),
        ("a = " + "9" * 10_000, "digits"),
        ("a = " + "[" * 10_000, "nested too deeply"),
    ],
)
def test_no_toml(text: str, reason: str) -> None:
    """The place in the text as it was given."""
    with pytest.raises(ValueError, match=reason):
        parse_toml(text)


@given(st.text(st.sampled_from("a=\"'\u201c\u201d\xa0 [],1\n#`"), max_size=40))
def test_toml_is_read_as_it_is(text: str) -> None:
    """Only what is none is looked at again."""
    try:
        expected = tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return
    assert parse_toml(text) == expected
