"""Keeps a client's messages and cancellations in order while the file of one is being copied."""

import asyncio
from collections.abc import Collection, Hashable
from typing import Self

Lines = dict[Hashable, dict["Turn", None]]
"""By a name, such as a key: the turns that have it, the earliest first."""


class Turn:
    """The place of one entry among those that are still to be pushed. Leaving its block gives the place up."""

    def __init__(self, lines: Lines, names: Collection[Hashable], *, is_slow: bool) -> None:
        """Join the line of each name, unless this is not slow and nothing precedes it."""
        self._lines = lines
        self._names = names if is_slow or any(name in lines for name in names) else ()
        self._has_moved = asyncio.Event()
        for name in self._names:
            lines.setdefault(name, {})[self] = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    async def wait(self) -> None:
        """Return once the earlier turns have ended; without any, at once and without a task switch."""
        while any(next(iter(self._lines[name])) is not self for name in self._names):
            self._has_moved.clear()
            await self._has_moved.wait()

    def end(self) -> None:
        """Let the later turns go on."""
        for name in self._names:
            line = self._lines[name]
            del line[self]
            if line:
                next(iter(line))._has_moved.set()
            else:
                del self._lines[name]
        self._names = ()
