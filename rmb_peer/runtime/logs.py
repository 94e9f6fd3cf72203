"""Structured logging for gateway and relay: JSON to a pipe, readable text to a terminal.

An *event* is a short constant message plus fields, so that tools can group events. Payloads, secrets and tokens are
never logged.
"""

import json
import logging
import os
import sys
import time
from datetime import UTC, datetime
from traceback import format_exception, walk_tb
from typing import Any, Literal, TextIO

import orjson

from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.display.printable import printable

LogFormat = Literal["auto", "json", "text"]
TRACE = 5
"""Log level below DEBUG, enabled by `-dd`."""

_ERROR_FIELDS = frozenset({"reason", "error", "problem", "why"})
_COLOURS = {"WARNING": "33", "ERROR": "31", "CRITICAL": "31;1", "DEBUG": "2", "TRACE": "2"}


def setup_logging(debug: int, log_format: LogFormat = "auto", stream: TextIO | None = None) -> None:
    """Send all log lines of this process to `stream`.

    Args:
        debug: 0 information, 1 debug (one line per step of each message), 2 or more trace.
        log_format: "auto" means readable text on a terminal, else one JSON object per line.
        stream: standard error by default.
    """
    target = stream or sys.stderr
    logging.addLevelName(TRACE, "TRACE")
    terminal = target.isatty()
    handler = logging.StreamHandler(target)
    as_text = log_format == "text" or (log_format == "auto" and terminal)
    colours = terminal and not os.environ.get("NO_COLOR")  # no-color.org
    handler.setFormatter(_TextFormatter(colours) if as_text else _JsonFormatter())
    handler.addFilter(lambda record: not _is_about_an_ended_connection(record))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)  # libraries log only warnings and errors
    logging.getLogger("rmb").setLevel((logging.INFO, logging.DEBUG, TRACE)[min(debug, 2)])


def _is_about_an_ended_connection(record: logging.LogRecord) -> bool:
    """Return whether uvloop reports its own error on a TLS connection whose owner learns of the end anyway.

    That is the reset of a handshake whose caller has given up, or a last write to a socket that has just closed.
    """
    if record.name != "asyncio" or not record.exc_info:
        return False
    _, error, trace = record.exc_info
    files = {frame.f_code.co_filename for frame, _ in walk_tb(trace)}
    if "was never retrieved" in (text := record.getMessage()):
        return isinstance(error, ConnectionError) and files == {"uvloop/sslproto.pyx"}
    is_late_write = text.startswith("Fatal error on SSL protocol") and str(error).endswith("the handler is closed")
    return is_late_write and all(file.startswith("uvloop/") for file in files)


def get_logger(name: str) -> logging.Logger:
    """Return the logger `rmb.<name>`."""
    log = logging.getLogger(f"rmb.{name}")
    log.addFilter(_escape_trace)
    return log


def _escape_trace(record: logging.LogRecord) -> bool:
    """Prepare the traceback for an application's formatter, which would print an exception's text raw."""
    if record.exc_info:
        record.exc_text = _trace(record.exc_info[1], indent="  ")
    return True


def _trace(error: BaseException | None, indent: str) -> str:
    """Return a traceback with control characters escaped. With `indent`, none of its lines can pass for a log line."""
    lines = "".join(format_exception(error)).removesuffix("\n").split("\n")
    return "\n".join(indent + printable(line) for line in lines)


def event(log: logging.Logger, level: int, text: str, **fields: Any) -> None:
    """Log the message `text` with structured fields. Nearly free when the level is disabled."""
    if log.isEnabledFor(level):
        if not log.hasHandlers() or any(type(one.formatter) is logging.Formatter for one in log.root.handlers):
            text += printable(_as_text(fields))  # the standard formatter shows only the message
        log.log(level, text, extra={"fields": fields})


def _as_text(fields: dict[str, Any]) -> str:
    return "".join(f" {name}={value}" for name, value in fields.items())


def _fields(record: logging.LogRecord) -> dict[str, Any]:
    """Return the structured fields of a log record.

    Error messages among them lose the prefix `other: `, which the RMB protocol adds to errors with code 500.
    """
    return {
        name: without_wire_prefix(str(value)) if name in _ERROR_FIELDS and isinstance(value, str | Exception) else value
        for name, value in getattr(record, "fields", {}).items()
    }


class _JsonFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, Any] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="microseconds"),
            "level": record.levelname.lower(),
            "part": record.name.removeprefix("rmb."),
            "event": record.getMessage(),
            **_fields(record),
        }
        if record.exc_info:
            line["trace"] = _trace(record.exc_info[1], indent="")
        try:
            return orjson.dumps(line, default=str).decode()
        except orjson.JSONEncodeError:  # a file's name need not be UTF-8
            return json.dumps(line, default=str, separators=(",", ":"))


class _TextFormatter(logging.Formatter):
    """A formatter for human-readable lines. Escapes control characters to prevent terminal and log injection."""

    def __init__(self, colours: bool) -> None:
        super().__init__()
        self._colours = colours

    def format(self, record: logging.LogRecord) -> str:
        clock = time.strftime("%H:%M:%S", time.localtime(record.created)) + f".{record.msecs:03.0f}"
        fields = _as_text(_fields(record))
        part = record.name.removeprefix("rmb.")
        line = printable(f"{clock} {record.levelname.lower():7} {part}: {record.getMessage()}{fields}")
        if self._colours and record.levelname in _COLOURS:
            line = f"\x1b[{_COLOURS[record.levelname]}m{line}\x1b[0m"
        if record.exc_info:
            line += "\n" + _trace(record.exc_info[1], indent="  ")
        return line
