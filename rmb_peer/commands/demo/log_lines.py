"""Parsing of a child process's standard error into log lines (`runtime/logs.py`).

Lines that are not JSON, such as a stack trace or a library's warning, are kept as text.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import Any

LINE_BYTES_MAX = 64 * 1024
"""Length in bytes at which a line of a child process's standard error is truncated; log lines are much shorter."""


@dataclass(frozen=True, slots=True)
class LogLine:
    """One line of a child process's standard error.

    Attributes:
        part: the name of the process, such as `gateway-a`.
        event: the constant log message; empty for unstructured lines.
        level: the log level, such as `debug`; empty for unstructured lines.
        at_s: Unix time; 0 for unstructured lines.
        fields: the remaining JSON fields.
        text: the original line.
    """

    part: str
    event: str
    level: str
    at_s: float
    fields: dict[str, Any]
    text: str


class LineCutter:
    """An incremental splitter that turns a byte stream into `LogLine` objects."""

    def __init__(self, part: str) -> None:
        self._part = part
        self._rest = b""

    def feed(self, data: bytes) -> Iterator[LogLine]:
        """Buffer `data` and yield the lines that it completes."""
        *complete, self._rest = (self._rest + data).split(b"\n")
        for line in complete:
            yield read_line(self._part, line[:LINE_BYTES_MAX])
        if len(self._rest) > LINE_BYTES_MAX:
            yield read_line(self._part, self._rest[:LINE_BYTES_MAX])
            self._rest = b""

    def end(self) -> Iterator[LogLine]:
        """Yield the final line at the end of the stream, if it had no newline."""
        if self._rest:
            yield read_line(self._part, self._rest)
            self._rest = b""


def read_line(part: str, line: bytes) -> LogLine:
    """Parse a line that the demo process named `part` logged, as a JSON log event or else as unstructured text."""
    text = line.decode(errors="replace").rstrip("\r")
    try:
        fields = json.loads(text)
        at_s = datetime.fromisoformat(fields.pop("time")).timestamp()
        return LogLine(part, str(fields.pop("event")), str(fields.pop("level")), at_s, fields, text)
    except (ValueError, RecursionError, KeyError, AttributeError, TypeError, OverflowError):  # not a log event
        return LogLine(part, "", "", 0.0, {}, text)
