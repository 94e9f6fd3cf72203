"""Standard output that loses nothing under `PYTHONUNBUFFERED`, which many containers set.

Python then makes one system call per write. If a signal such as Ctrl-Z ends that call early, the rest is dropped.
"""

import io
import select
import sys
from typing import Any


class _WholeWrites(io.FileIO):
    def write(self, data: Any, /) -> int:
        """Write all of `data`, and return its size in bytes."""
        whole = rest = memoryview(data).cast("B")
        while rest:
            count: int | None = super().write(rest)
            if count is None:  # the pipe is full, and does not block
                select.select([], [self], [])
            else:
                rest = rest[count:]
        return len(whole)


def complete_short_writes() -> None:
    """If standard output is unbuffered, replace it with one that finishes each write. It stays unbuffered."""
    output = sys.__stdout__
    if output is not None and output is sys.stdout and isinstance(output.buffer, io.FileIO):
        file = _WholeWrites(output.fileno(), "w", closefd=False)
        sys.stdout = io.TextIOWrapper(file, output.encoding, output.errors, write_through=True)
