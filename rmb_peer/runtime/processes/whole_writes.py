"""Standard output that loses nothing, and accepts any text.

Python's own fails on a full pipe that does not block. Under `PYTHONUNBUFFERED`, which many containers set, it makes one
system call per write. If a signal such as Ctrl-Z ends that call early, the rest is dropped.
"""

import codecs
import io
import json
import os
import select
import sys
from typing import Any

_JSON_ESCAPES = "rmb-json-escapes"


def _json_escapes(error: UnicodeError) -> tuple[str, int]:
    """Escape the characters that an encoding lacks in the way that keeps JSON valid."""
    assert isinstance(error, UnicodeEncodeError)
    return json.dumps(error.object[error.start : error.end])[1:-1], error.end


def _write_some(descriptor: int, data: Any) -> int:
    while True:
        try:
            return os.write(descriptor, data)
        except BlockingIOError:  # the pipe is full, and does not block
            select.select([], [descriptor], [])


def write_whole(descriptor: int, data: Any) -> int:
    """Write all of the bytes-like `data` to a file descriptor, and return its size in bytes."""
    whole = rest = memoryview(data).cast("B")
    while rest:
        rest = rest[_write_some(descriptor, rest) :]
    return len(whole)


class _WholeWrites(io.FileIO):
    def write(self, data: Any, /) -> int:
        """Write all of `data`, and return its size in bytes."""
        return write_whole(self.fileno(), data)


class _WaitingWrites(io.FileIO):
    def write(self, data: Any, /) -> int:
        """Write some of `data`, and return how much. A buffer needs each count, or it repeats bytes after Ctrl-C."""
        return _write_some(self.fileno(), data)


def complete_short_writes() -> None:
    """Replace standard output with one that finishes each write, and escapes what its encoding lacks.

    The buffering stays the same.
    """
    output = sys.__stdout__
    if output is None or output is not sys.stdout:
        return
    output.flush()
    file: io.FileIO | io.BufferedWriter
    if isinstance(output.buffer, io.FileIO):
        file = _WholeWrites(output.fileno(), "w", closefd=False)
    else:
        file = io.BufferedWriter(_WaitingWrites(output.fileno(), "w", closefd=False))
    can_fail = output.errors == "strict" or (output.errors == "surrogateescape" and output.encoding != "utf-8")
    codecs.register_error(_JSON_ESCAPES, _json_escapes)
    errors = _JSON_ESCAPES if can_fail else output.errors
    sys.stdout = io.TextIOWrapper(
        file, output.encoding, errors, line_buffering=output.line_buffering, write_through=output.write_through
    )
