"""The payloads of `rmb.peers` and `rmb.commands`, as other sites may send them."""

import orjson
import pytest

from rmb_peer.protocol.discovery import (
    COMMANDS_MAX,
    OfferedCommand,
    PeersQuery,
    check_description,
    read_commands,
    read_page,
    read_query,
)


def test_a_foreign_list_is_bounded_and_printable() -> None:
    entry = {"command": "a", "workers": "many", "description": "\x1b\u202e" + "x" * 999, "later": 1}
    listed = read_commands(orjson.dumps({"commands": [entry] * (COMMANDS_MAX + 1)}))
    assert listed.truncated
    assert listed.commands == (OfferedCommand("a", None, "??" + "x" * 198),) * COMMANDS_MAX


@pytest.mark.parametrize("payload", [b"", b"[]", b'{"commands":[1]}', b'{"commands":[{"command":"a\\n"}]}'])
def test_malformed_responses(payload: bytes) -> None:
    for read in (read_commands, read_page):
        with pytest.raises(ValueError, match=r"expected|entry|char"):
            read(payload)


@pytest.mark.parametrize("payload", [b"[]", b"{", b'{"x":1}', b'{"limit":0}', b'{"after":"1"}', b'{"timeout_s":99}'])
def test_invalid_queries(payload: bytes) -> None:
    with pytest.raises(ValueError, match=r"expected|is a number"):
        read_query(payload)


def test_an_empty_query_asks_for_the_first_page() -> None:
    assert read_query(b"") == PeersQuery()


@pytest.mark.parametrize("text", ["a\nb", "x" * 201, "\ud800"])
def test_a_description_is_one_short_line(text: str) -> None:
    with pytest.raises(ValueError, match="one line"):
        check_description(text)


def test_a_description_may_have_joined_emoji() -> None:
    assert check_description("cooks \U0001f469\u200d\U0001f373") == "cooks \U0001f469\U0001f373"
