"""Translates a reader's position in a pipe from bytes to message numbers. No I/O."""

from collections import deque
from typing import NamedTuple


class Run(NamedTuple):
    """Lines with consecutive numbers from `first`, which begin after `offset` bytes of output."""

    offset: int
    first: int
    data: bytes


class WrittenLines:
    """The messages that may still be in a pipe. The pipe's size limits them."""

    def __init__(self) -> None:
        self._runs: deque[Run] = deque()

    def add(self, run: Run, read_bytes: int) -> None:
        """Record lines that are about to be written."""
        self._forget(read_bytes)
        self._runs.append(run)

    def first_unread(self, read_bytes: int) -> int | None:
        """Return the number of the first message that was not read in full, if there is one."""
        self._forget(read_bytes)
        if not self._runs:
            return None
        run = self._runs[0]
        return run.first + run.data.count(b"\n", 0, max(0, read_bytes - run.offset))

    def _forget(self, read_bytes: int) -> None:
        while self._runs and self._runs[0].offset + len(self._runs[0].data) <= read_bytes:
            self._runs.popleft()
