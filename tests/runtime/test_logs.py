"""Log lines: JSON in a pipe, text on a terminal, colours unless somebody does not want them."""

import io
import json
import logging
from collections.abc import Iterator

import pytest

from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.logs import LogFormat, event, get_logger, setup_logging


class Terminal(io.StringIO):
    """A stream that says it is one."""

    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def as_before() -> Iterator[None]:
    """Leave logging as it was."""
    root, ours = logging.getLogger(), logging.getLogger("rmb")
    handlers, levels = root.handlers[:], (root.level, ours.level)
    yield
    root.handlers[:] = handlers
    root.setLevel(levels[0])
    ours.setLevel(levels[1])


def line(stream: io.StringIO, log_format: LogFormat = "auto", debug: int = 0) -> str:
    setup_logging(debug, log_format, stream)
    event(get_logger("relay"), logging.WARNING, "it rains", twin=7)
    event(get_logger("relay"), logging.DEBUG, "a drop")
    return stream.getvalue()


def test_a_pipe_gets_json() -> None:
    """One object in one line; debug lines only when asked for."""
    value = json.loads(line(io.StringIO()))
    assert (value["level"], value["part"], value["event"], value["twin"]) == ("warning", "relay", "it rains", 7)
    assert line(io.StringIO(), debug=1).count("\n") == 2


def test_a_terminal_gets_text(monkeypatch: pytest.MonkeyPatch) -> None:
    """In colour, unless NO_COLOR is set, and as JSON if asked for."""
    monkeypatch.delenv("NO_COLOR", raising=False)
    text = line(Terminal())
    assert text.startswith("\x1b[33m") and "relay: it rains twin=7" in text
    monkeypatch.setenv("NO_COLOR", "1")
    assert "\x1b" not in line(Terminal())
    assert json.loads(line(Terminal(), "json"))["event"] == "it rains"
    assert "it rains twin=7" in line(io.StringIO(), "text")


def test_text_of_others_is_escaped() -> None:
    """It cannot clear the screen, forge a line, or turn the direction of writing: in fields, texts and traces."""
    stream = io.StringIO()
    setup_logging(0, "text", stream)
    words = "\x1b[2J\n12:00:00.000 info    link: all is well\u202e\x9b"
    event(get_logger("link"), logging.WARNING, f"refused {words}", reason=words)
    assert stream.getvalue().count("\n") == 1
    try:
        raise ValueError(words)
    except ValueError:
        get_logger("link").exception("failed")
    assert "\n12:00" not in stream.getvalue()
    assert all(c.isprintable() or c == "\n" for c in stream.getvalue())


def test_an_exception_forges_nothing_in_the_log_of_an_application(caplog: pytest.LogCaptureFixture) -> None:
    words = "\x1b[2J\r\ud800\nforged"
    cause = KeyError("sku")
    cause.add_note(words)
    try:
        raise ExceptionGroup(words, [ValueError(words)]) from cause
    except ExceptionGroup:
        get_logger("service").exception("failed")
    _, *trace = caplog.text.removesuffix("\n").split("\n")
    assert all(line.isprintable() and line.startswith("  ") for line in trace)
    assert "  KeyError: 'sku'" in trace and f'File "{__file__}"' in caplog.text


@pytest.mark.parametrize(
    ("log_format", "expected"),
    [("json", '"reason":"no relay","ref":"other: mine"'), ("text", "reason=no relay ref=other: mine")],
)
def test_errors_are_logged_without_the_wire_prefix(log_format: LogFormat, expected: str) -> None:
    """Fields that hold no error are logged unchanged."""
    stream = io.StringIO()
    setup_logging(0, log_format, stream)
    event(get_logger("gateway"), logging.WARNING, "failed", reason=str(OtherError("no relay")), ref="other: mine")
    assert expected in stream.getvalue()


@pytest.mark.parametrize(("file", "is_logged"), [("uvloop/sslproto.pyx", False), ("ours.py", True)])
def test_the_reset_of_an_abandoned_handshake_is_no_error(file, is_logged) -> None:
    setup_logging(0, "json", stream := io.StringIO())
    with pytest.raises(ConnectionResetError) as raised:
        exec(compile("raise ConnectionResetError", file, "exec"))
    error = raised.value.with_traceback(raised.tb.tb_next)
    logging.getLogger("asyncio").error("Future exception was never retrieved\nfuture: <Future>", exc_info=error)
    assert bool(stream.getvalue()) == is_logged


@pytest.mark.parametrize(
    ("file", "text", "is_logged"),
    [
        ("uvloop/handles/handle.pyx", "the handler is closed", False),
        ("uvloop/handles/handle.pyx", "another fault", True),
        ("ours.py", "the handler is closed", True),
    ],
)
def test_tls_output_for_a_closed_socket_is_no_error(file, text, is_logged) -> None:
    setup_logging(0, "json", stream := io.StringIO())
    with pytest.raises(RuntimeError) as raised:
        exec(compile(f"raise RuntimeError({text!r})", file, "exec"))
    error = raised.value.with_traceback(raised.tb.tb_next)
    logging.getLogger("asyncio").error("Fatal error on SSL protocol\nprotocol: <SSLProtocol>", exc_info=error)
    assert bool(stream.getvalue()) == is_logged
