"""Keeps a client's messages and cancellations in order while the file of one is being copied."""

import asyncio
from collections.abc import Collection, Hashable
from typing import Self


class Turn:
    """The place of one entry among those that are still to be pushed. Leaving its block gives the place up."""

    def __init__(self, waiting: dict["Turn", None], names: Collection[Hashable], *, is_slow: bool) -> None:
        """Join `waiting` behind the turns that share one of `names`, such as a key. Skip it if nothing has to wait."""
        self._waiting = waiting
        self._names = frozenset(names)
        self._ended = asyncio.Event()
        if is_slow or self._earlier():
            waiting[self] = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    async def wait(self) -> None:
        """Return once the earlier turns have ended; without any, at once and without a task switch."""
        while self in self._waiting and (earlier := self._earlier()):
            await earlier._ended.wait()

    def end(self) -> None:
        """Let the later turns go on."""
        self._waiting.pop(self, None)
        self._ended.set()

    def _earlier(self) -> "Turn | None":
        last = None
        for turn in self._waiting:
            if turn is self:
                break
            if turn._names & self._names:
                last = turn
        return last
