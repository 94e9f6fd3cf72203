"""Batched Redis writes of message outcomes: errors for local programs, dead letters and outbox deletions.

Each batch is atomic, so a crash cannot separate the deletion of an outbox entry from the report of its error.

Repeating a write never delivers an error twice. Some errors have a deduplication key. The others end a request's wait
for one destination, which can happen only once.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Iterable

from rmb_peer.queues.base import DeadLetter, Delivery, LocalQueues
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.batches import BATCH_BYTES_MAX

ACKNOWLEDGE_AFTER_S = 0.05
"""Seconds for which deletions of finished outbox entries are collected into one batch.

This is several times the round trip of a single request. If the gateway crashes before the deletion, it sends the
messages again, and the receiver deduplicates them.
"""

_LOG = get_logger("gateway")


class OutboxWriter:
    """Collects the results of outgoing messages, and writes them to Redis in atomic batches.

    The results are errors for local programs, dead letters, and deletions of finished outbox entries.
    """

    def __init__(self, queues: LocalQueues) -> None:
        self._queues = queues
        self._errors: list[Delivery] = []
        self._letters: list[DeadLetter] = []
        self._entries: list[str] = []
        self._letter_bytes = 0
        self._closed_batches: deque[tuple[list[Delivery], list[DeadLetter], list[str]]] = deque()
        self._flush_needed = asyncio.Event()
        self._flush_timer: asyncio.TimerHandle | None = None
        self._writing = asyncio.Lock()

    def send_error(self, error: Delivery) -> None:
        """Queue an error for delivery to the reply list (`ret`) of the local program that sent the message."""
        self._errors.append(error)
        self._flush_needed.set()

    def add_dead_letter(self, letter: DeadLetter) -> None:
        """Log a dead letter and queue it for writing."""
        event(_LOG, logging.WARNING, "dead letter", kind=letter.kind, reason=letter.reason)
        self._letters.append(letter)
        self._letter_bytes += len(letter.raw)
        if letter.kind == "received":  # it has no outbox entry to stay with
            self._close_large_batch()
        self._flush_needed.set()

    def acknowledge(self, entries: Iterable[str]) -> None:
        """Queue the outbox entries of finished messages for deletion from Redis.

        They are not deleted before the errors and dead letters that are already queued have been written.
        """
        self._entries += entries
        self._close_large_batch()
        if self._flush_timer is None:
            self._flush_timer = asyncio.get_running_loop().call_later(ACKNOWLEDGE_AFTER_S, self._flush_needed.set)

    async def run(self) -> None:
        """Write the queued errors, dead letters and outbox deletions to Redis in batches, until cancelled."""
        while True:
            await self._flush_needed.wait()
            await self.flush()

    async def flush(self) -> None:
        """Write all queued errors, dead letters and deletions to Redis."""
        # Without the lock, an entry's deletion could overtake the batch that has its error.
        async with self._writing:
            self._flush_needed.clear()
            if self._flush_timer is not None:
                self._flush_timer.cancel()
                self._flush_timer = None
            self._close_batch()
            while self._closed_batches:
                await self._queues.conclude(*self._closed_batches.popleft())

    def _close_large_batch(self) -> None:
        if self._letter_bytes >= BATCH_BYTES_MAX:
            self._close_batch()

    def _close_batch(self) -> None:
        self._closed_batches.append((self._errors, self._letters, self._entries))
        self._errors = []
        self._letters = []
        self._entries = []
        self._letter_bytes = 0


class OutboxEntryTracker:
    """Queues an outbox entry for deletion once all its messages are delivered or have failed.

    An entry can have several messages, for example one for each destination of a request.
    """

    __slots__ = ("_entry", "_left", "_writer")

    def __init__(self, entry: str, messages: int, writer: OutboxWriter) -> None:
        self._entry = entry
        self._left = messages
        self._writer = writer

    def one_ended(self) -> None:
        """Record that sending to one destination has succeeded or failed.

        After the last destination, queue the outbox entry for deletion.
        """
        self._left -= 1
        if self._left == 0:
            self._writer.acknowledge((self._entry,))
