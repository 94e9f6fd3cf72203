"""Values as people write them: what has one meaning is taken, the rest is refused."""

from argparse import ArgumentTypeError
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration import setting_values as values
from rmb_peer.runtime.configuration.settings import path_type

WORDS = "garage dad improve reunion girl saddle theory know label reason fantasy deputy"


@pytest.mark.parametrize(
    "text",
    [
        "a b",
        ' "a b" ',
        "'a b'",
        "'\"a b\"'",
        "a b\r\n",
        "\xa0a b",
    ],
)
def test_quotes_and_blanks_around_a_value(text: str) -> None:
    """They belong to the file or shell that the value came from."""
    assert values.plain(text) == "a b"


@pytest.mark.parametrize("text", ["\u201ca\u201d", "'\u2018a\u2019'", "`a`", "\ufeffa", "a\u200b\n"])
def test_pasted_characters_never_become_part_of_a_setting(text: str) -> None:
    with pytest.raises(BadRequest, match="flags: data: remove the typographic quotes or invisible characters"):
        config_of([("flags", {"data": text})])
    with pytest.raises(ArgumentTypeError, match="typographic quotes"):
        path_type(text)


@pytest.mark.parametrize("text", ['"a', 'a"', '"', '"a" "b"', "'a'b'"])
def test_quotes_that_belong_to_the_value(text: str) -> None:
    """One alone, or more than a pair."""
    assert values.plain(text) == text


@pytest.mark.parametrize(("given", "meant"), [(None, None), ("", None), (' "" ', None), ('"x"', "x"), ("x", "x")])
def test_variables(monkeypatch: pytest.MonkeyPatch, given: str | None, meant: str | None) -> None:
    """An empty one is how compose files say "not set"."""
    monkeypatch.delenv("RMB_X", raising=False)
    if given is not None:
        monkeypatch.setenv("RMB_X", given)
    assert values.variable("RMB_X") == meant


@pytest.mark.parametrize(
    "given", ["a,b", "a, b", " a b\n", "'a; b'", "'a', 'b'", ["a", " b"], ["", "'a'", "b"], ["a,b"], ("a", "b")]
)
def test_lists(given: Any) -> None:
    """A list, or one text."""
    assert values.several(given) == ("a", "b")


def test_lists_of_urls() -> None:
    """A comma or blank can be a part of a password."""
    urls = ("redis://:a,b c@host", "ws://host/a,b?c;d", "c=http://host")
    for between in (",", ", ", " ", ";", "\n", ",\n"):
        assert values.several(between.join(urls)) == urls
    assert values.several(f"{urls[0]},") == urls[:1]
    assert values.several("c = http://host") == urls[2:]


@pytest.mark.parametrize(
    ("line", "fields"),
    [
        ("a b c", ("a", "b c")),
        (" 'a'; \"b\"", ("a", "b")),
        ("a ,b", ("a", ",b")),
        ('"a","b,="', ("a", "b,=")),
        ("a\xa0b", ("a", "b")),
        ("a", ("a", "")),
        ("a;", ("a", "")),
        ("", ("", "")),
    ],
)
def test_fields_of_a_line(line: str, fields: tuple[str, str]) -> None:
    """As a table of two columns is saved."""
    assert values.first_field(line) == fields


@pytest.mark.parametrize(("given", "number"), [(0, 0), (7, 7), (7.0, 7), ("7.0", 7), ("7", 7), (' "07" ', 7)])
def test_numbers(given: Any, number: int) -> None:
    """Also as text."""
    assert values.whole_number(given) == number


@pytest.mark.parametrize(
    "given", [-1, True, 1.5, float("inf"), float("nan"), "x", "", "-1", "1.5", "1,000", "\u0667", "9" * 19, None, [1]]
)
def test_no_numbers(given: Any) -> None:
    """A dot or comma may mean two things."""
    with pytest.raises(ValueError, match="a number, 0 or more"):
        values.whole_number(given)


def test_switches() -> None:
    """The words that people use; a number is none."""
    assert [values.switch(word) for word in (True, "True", "yes", " ON ")] == [True] * 4
    assert [values.switch(word) for word in (False, "FALSE", "no", "'off'")] == [False] * 4
    for wrong in (1, 0, "1", "", "maybe", None):
        with pytest.raises(ValueError, match="true or false"):
            values.switch(wrong)


def test_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`~` is the home folder; what exists under the name as it stands is meant."""
    monkeypatch.setenv("HOME", "/home/me")
    monkeypatch.chdir(tmp_path)
    assert values.file_path('"~/rmb data" ') == Path("/home/me/rmb data")
    assert values.file_path(Path("~nobody-of-this-name/x")) == Path("~nobody-of-this-name/x")
    (tmp_path / "~").mkdir()
    (tmp_path / "'x'").touch()
    assert (values.file_path("~"), values.file_path("'x'")) == (Path("~"), Path("'x'"))
    with pytest.raises(ValueError, match="expected a path"):
        values.file_path("a\0b")


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("8080", ("", 8080)),
        (":8080", ("", 8080)),
        ("*:8080", ("::", 8080)),
        ("http://127.0.0.1:9100/", ("127.0.0.1", 9100)),
        ("'[::1]:80'", ("::1", 80)),
    ],
)
def test_addresses_to_listen_on(text: str, address: tuple[str, int]) -> None:
    """A port alone, a star for all addresses, and a URL."""
    assert values.listen_address(text) == address


@pytest.mark.parametrize(
    "text",
    [
        WORDS,
        WORDS.upper(),
        WORDS.replace(" ", "\r\n"),
        WORDS.replace(" ", "\xa0"),
        f"\u201c{WORDS}\u201d",
        WORDS.replace(" ", ", "),
        str(WORDS.split()),
        "\n".join(f"{number}. {word}" for number, word in enumerate(WORDS.split(), 1)),
    ],
)
def test_mnemonics(text: str) -> None:
    """As people keep them: in quotes, one word a line, as a list with numbers."""
    assert values.secret_text(text) == WORDS


def test_seeds() -> None:
    """Their digits are not touched."""
    assert values.secret_text(f" '0X{'aB' * 32}'\n") == f"0x{'aB' * 32}"
    assert values.secret_text("aB" * 32) == f"0x{'aB' * 32}"


@given(st.text(), st.sampled_from(["", " ", "\t", "\r\n", "\xa0"]), st.sampled_from(["''", '""']))
def test_a_value_survives_what_is_put_around_it(text: str, blank: str, quotes: str) -> None:
    """Reading twice changes nothing, and quotes around a value without any are no part of it."""
    value = values.plain(text)
    assert values.plain(value) == value
    if not set(value) & set("'\""):
        assert values.plain(f"{blank}{quotes[0]}{value}{quotes[1]}{blank}") == value


@given(st.text() | st.integers() | st.booleans() | st.floats() | st.none() | st.lists(st.text()))
def test_noise(given: Any) -> None:
    """Anything is a value or a ValueError."""
    for read in (values.whole_number, values.switch):
        with suppress(ValueError):
            read(given)
    if isinstance(given, str):
        for read_text in (values.file_path, values.listen_address):
            with suppress(ValueError):
                read_text(given)
        values.secret_text(given), values.several(given)
