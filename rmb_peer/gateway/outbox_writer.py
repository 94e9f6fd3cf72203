"""Writes how messages ended: errors for local programs, dead letters, outbox entries that are done.

One task writes them in batches, each batch at one instant: whenever the process dies, an entry is forgotten together
with its sender being told, or neither. Writing the same again tells nobody twice: errors carry marks, or end a
destination, which happens once.
"""

import asyncio
import logging
from collections.abc import Iterable

from rmb_peer.queues.base import DeadLetter, Delivery, LocalQueues
from rmb_peer.runtime.former_names import keep_former_names
from rmb_peer.runtime.logs import event, get_logger

keep_former_names(__name__)

ACKNOWLEDGE_AFTER_S = 0.05
"""How long a finished entry may wait for others, so that the store is asked once for many. What a crash meanwhile sends
again is recognised as a repeat. Several times what a lone request and its answer take."""

_LOG = get_logger("gateway")


class OutboxWriter:
    """Collects endings and writes them in batches."""

    def __init__(self, queues: LocalQueues) -> None:
        """Write to `queues`."""
        self._queues = queues
        self._errors: list[Delivery] = []
        self._letters: list[DeadLetter] = []
        self._entries: list[str] = []
        self._something = asyncio.Event()
        self._soon: asyncio.TimerHandle | None = None
        self._writing = asyncio.Lock()

    def send_error(self, error: Delivery) -> None:
        """Push an error to the `ret` list of a local program."""
        self._errors.append(error)
        self._something.set()

    def add_dead_letter(self, letter: DeadLetter) -> None:
        """Keep a dead letter."""
        event(_LOG, logging.WARNING, "dead letter", kind=letter.kind, reason=letter.reason)
        self._letters.append(letter)
        self._something.set()

    def acknowledge(self, entries: Iterable[str]) -> None:
        """Forget outbox entries, not before the errors and dead letters that were added earlier are written."""
        self._entries += entries
        if self._soon is None:
            self._soon = asyncio.get_running_loop().call_later(ACKNOWLEDGE_AFTER_S, self._something.set)

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            await self._something.wait()
            await self.flush()

    async def flush(self) -> None:
        """Write what has been collected so far."""
        async with self._writing:
            self._something.clear()
            if self._soon is not None:
                self._soon.cancel()
                self._soon = None
            errors, self._errors = self._errors, []
            letters, self._letters = self._letters, []
            entries, self._entries = self._entries, []
            await self._queues.conclude(errors, letters, entries)


class OutboxEntryTracker:
    """One outbox entry with one or more messages made from it; acknowledged when the last of them has ended."""

    __slots__ = ("_entry", "_left", "_writer")

    def __init__(self, entry: str, messages: int, writer: OutboxWriter) -> None:
        """Expect `messages` endings for `entry`."""
        self._entry = entry
        self._left = messages
        self._writer = writer

    def one_ended(self) -> None:
        """One of the messages arrived, or its sender was told that it did not."""
        self._left -= 1
        if self._left == 0:
            self._writer.acknowledge((self._entry,))
