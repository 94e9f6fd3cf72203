"""Tickets: which relay is shown which, and what a file may hold."""

import logging
from pathlib import Path

import pytest

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.transport.tickets import FILE_BYTES_MAX, TICKET_CHARS_MAX, TICKET_VARIABLE, Tickets, check_ticket
from tests.support.relay import LogLines

ONE, TWO = "wss://relay.test", "wss://other.test:8443"


def test_one_relay(tmp_path: Path) -> None:
    """The ticket alone will do."""
    path = tmp_path / "ticket"
    path.write_text("# mine\n s3cret \n")
    assert Tickets(path, [ONE]).of(ONE) == "s3cret"


def test_invisible_characters_of_a_pasted_ticket_are_ignored(tmp_path: Path) -> None:
    path = tmp_path / "ticket"
    path.write_text("\u200es3\u200bcret\n")
    assert Tickets(path, [ONE]).of(ONE) == "s3cret"


def test_several_relays(tmp_path: Path) -> None:
    """Each is shown its own and no other; one without has none."""
    path = tmp_path / "tickets"
    path.write_text("Relay.test a # the first\nother.test:8443 b\n")
    tickets = Tickets(path, [ONE, TWO])
    assert (tickets.of(ONE), tickets.of(TWO), tickets.of("wss://third.test")) == ("a", "b", None)


@pytest.mark.parametrize(
    "line",
    [
        "https://relay.test geheim",
        "wss://relay.test/ geheim",
        "relay.test:443 geheim",
        "relay.test: geheim",
        "'Relay.Test' 'geheim'",
        '"relay.test","geheim"',
        "relay.test;geheim",
        "relay.test\tgeheim",
    ],
)
@pytest.mark.parametrize("relays", [[ONE], [ONE, TWO]])
def test_names_as_people_write_them(tmp_path: Path, line: str, relays: list[str]) -> None:
    """The URL, the port that it implies, and a table of two columns."""
    path = tmp_path / "tickets"
    path.write_text(f"\ufeff{line}\r\n")
    with LogLines("rmb.link") as lines:
        assert Tickets(path, relays).of(ONE) == "geheim"
    assert not lines.lines


def test_a_ticket_for_none_of_the_relays(tmp_path: Path) -> None:
    """It may be for another gateway, or a slip: that is said once, without the line, whose order may be wrong, too."""
    path = tmp_path / "tickets"
    path.write_text("relay.test a\ngeheim relay.test\n")
    with LogLines("rmb.link") as lines:
        tickets = Tickets(path, [ONE, TWO])
        assert tickets.of(ONE) == "a"
    (line,) = lines.named("ignoring a ticket that matches no configured relay")
    assert (line["line"], "geheim" in str(lines.lines)) == (2, False)


@pytest.mark.parametrize("ticket", ["a,b;c=", "x;y", "'a"])
def test_a_ticket_with_marks(tmp_path: Path, ticket: str) -> None:
    """Alone in its file it is taken as it is."""
    path = tmp_path / "ticket"
    path.write_text(ticket)
    assert Tickets(path, [ONE]).of(ONE) == ticket


def test_the_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """What the file would hold; a file wins."""
    monkeypatch.setenv(TICKET_VARIABLE, "from-environment")
    assert Tickets(None, [ONE]).of(ONE) == "from-environment"
    (tmp_path / "ticket").write_text("from-file")
    assert Tickets(tmp_path / "ticket", [ONE]).of(ONE) == "from-file"
    monkeypatch.setenv(TICKET_VARIABLE, "")
    assert Tickets(None, [ONE, TWO]).of(ONE) is None


def test_a_new_ticket_is_used(tmp_path: Path) -> None:
    """The file is read for each attempt; while it cannot be read the last ticket counts."""
    path = tmp_path / "ticket"
    path.write_text("old")
    tickets = Tickets(path, [ONE])
    path.write_text("new")
    assert tickets.of(ONE) == "new"
    path.unlink()
    with LogLines("rmb.link") as lines:
        assert tickets.of(ONE) == "new"
    assert lines.named("cannot reload the ticket file; using the previous tickets")


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"geheim", "line 1: expected the name of a relay and its ticket, as HOST[:PORT] TICKET"),
        (b"\nrelay.test geheim geheim", "line 2: expected"),
        (b"relay.test geheim\xc3\xa4", "line 1: a ticket is at most 512 ASCII characters"),
        (b"\xff geheim", "is not text"),
        (b"#" * (FILE_BYTES_MAX + 1), "is larger than"),
    ],
)
def test_bad_files(tmp_path: Path, data: bytes, text: str) -> None:
    """The line is named, and the ticket is not shown."""
    path = tmp_path / "tickets"
    path.write_bytes(data)
    with pytest.raises(BadRequest) as error:
        Tickets(path, [ONE, TWO])
    assert text in str(error.value)
    assert "geheim" not in str(error.value).replace(str(path), "")


def test_a_file_that_is_missing(tmp_path: Path) -> None:
    """The gateway does not start without what it was told to use."""
    with pytest.raises(BadRequest, match=r"cannot read the ticket file .*No such file"):
        Tickets(tmp_path / "none", [ONE])


@pytest.mark.slow
def test_the_edge_of_tickets() -> None:
    """As long as relays read, no line breaks."""
    assert check_ticket("x" * TICKET_CHARS_MAX)
    for ticket in ("", "x" * (TICKET_CHARS_MAX + 1), "a\nb", "\u00e4"):
        with pytest.raises(BadRequest, match="at most 512 ASCII"):
            check_ticket(ticket)


@pytest.mark.release
@pytest.mark.parametrize(
    ("url", "warned"),
    [("ws://relay.test", True), ("wss://relay.test", False), ("ws://127.0.0.1:80", False), ("ws://localhost", False)],
)
def test_a_ticket_in_the_clear_is_warned_about(tmp_path: Path, url: str, warned: bool) -> None:
    """Without TLS, and not on this machine."""
    path = tmp_path / "ticket"
    path.write_text("geheim")
    with LogLines("rmb.link") as lines:
        Tickets(path, [url])
    assert [line["level"] for line in lines.lines] == [logging.WARNING] * warned
    assert "geheim" not in str(lines.lines)
