"""The journal: records events of messages in memory, counts them, and writes them to the store in packed chunks.

It is advisory. Recording never waits; a crash loses the last quarter of a second; a chunk that the store does not take
is dropped. Outbox, backlog and deadlines hold what must not be lost, and `rmb-peer where` reads them, too.
"""

import asyncio
import logging
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from math import floor
from typing import Any

from orjson import OPT_APPEND_NEWLINE, dumps

from rmb_peer.queues.base import JournalFailed, JournalLimits, LocalQueues
from rmb_peer.queues.journal_chunks import pack_json
from rmb_peer.runtime.logs import event, get_logger

CODES = {
    "taken": "taken from the program's list",
    "resumed": "found in the outbox by a new run",
    "refused": "refused before sending",
    "sealed": "sealed and signed",
    "postponed": "a relay wants it later",
    "not-sent": "could not be sent",
    "read-by-relay": "a relay has read it",
    "stored-at-relay": "a relay has stored it",
    "stored-at-peer": "the other gateway has stored it",
    "received": "received and verified",
    "queued": "pushed to the service's list",
    "repeated": "recognised as a repeat",
    "service-failed": "a worker left it unfinished",
    "reply-taken": "the service's answer was taken",
    "answered": "answered",
    "answered-error": "answered with an error",
    "late": "an answer came after its destination had ended",
    "expired": "no answer in time",
    "not-queued": "its list could not take it",
}
"""Every code, and its text for people. Only an acknowledged link (rmb.2) reports `stored-at-…`."""

WRITE_EVERY_S = 0.25
"""Longest time until an event is written; a crash loses as much."""

CHUNK_EVENTS_MAX = 2000
"""Events of one chunk: about 100 kB before compression."""

PENDING_EVENTS_MAX = 20_000
"""Events that wait while the store is slow, some megabytes; then the oldest are dropped and counted."""

TEXT_CHARS_MAX = 300
"""Longest text of a note: uids, sessions and references are chosen by others."""

NAMED_MAX = 20
"""Destinations of one request that are named; the rest is a number."""

BYTES_DEFAULT = 32 * 1024 * 1024
"""About a million events of 30 compressed bytes."""

AGE_S_DEFAULT = 24 * 3600
"""A day: failures are often looked for on the day after."""

_LOG = get_logger("journal")


class Journal:
    """The events of one gateway.

    Attributes:
        dropped: events that were never written.
        last_error: Unix seconds and text of the last note that told of a failure, or `None`.
    """

    def __init__(self, limits: JournalLimits | None = None, wall_clock: Callable[[], float] = time.time) -> None:
        """Begin without notes.

        Args:
            limits: how much the store keeps; `None`, or 0 bytes, means that notes are only counted.
            wall_clock: Unix seconds.
        """
        self._counts: defaultdict[str, int] = defaultdict(int)  # counts at three times the speed of a `Counter`
        self.dropped = 0
        self.last_error: tuple[float, str] | None = None
        self._limits = limits or JournalLimits(0, 0)
        self._keeps = self._limits.bytes_max > 0
        self._wall_clock = wall_clock
        self._lines = bytearray()
        """Events that are not written yet, each a line of JSON: as objects they would crowd the processor's caches."""
        self._pending = 0
        self._something = asyncio.Event()
        self._failing = False

    @property
    def counts(self) -> Counter[str]:
        """How often each code was noted since the start."""
        return Counter(self._counts)

    def note(self, uid: str, code: str, /, **fields: Any) -> None:
        """Record an event of a message.

        Args:
            uid: of the message.
            code: one of `CODES`.
            fields: details; no payloads.
        """
        self._counts[code] += 1
        if "why" in fields:
            self.last_error = self._wall_clock(), fields["why"]
        if not self._keeps:
            return
        at_ms = floor(self._wall_clock() * 1000)
        line = dumps((at_ms, uid, code, fields), None, OPT_APPEND_NEWLINE)
        if len(line) > TEXT_CHARS_MAX:
            fields = {name: value[:TEXT_CHARS_MAX] if type(value) is str else value for name, value in fields.items()}
            line = dumps((at_ms, uid[:TEXT_CHARS_MAX], code, fields), None, OPT_APPEND_NEWLINE)
        self._lines += line
        if not self._pending:
            self._something.set()
        if self._pending < PENDING_EVENTS_MAX:
            self._pending += 1
        else:
            del self._lines[: self._lines.index(b"\n") + 1]
            self.dropped += 1

    async def run(self, queues: LocalQueues) -> None:
        """Write notes until cancelled."""
        while True:
            await self._something.wait()
            await asyncio.sleep(WRITE_EVERY_S)
            await self.flush(queues)

    async def flush(self, queues: LocalQueues) -> None:
        """Write all events so far; a chunk that the store does not take is dropped."""
        for _ in range(0, self._pending, CHUNK_EVENTS_MAX):  # what comes meanwhile waits for company
            *events, rest = bytes(self._lines).split(b"\n", CHUNK_EVENTS_MAX)
            self._lines[:] = rest
            self._pending -= len(events)
            if not self._pending:
                self._something.clear()
            try:
                await queues.append_journal(pack_json(events), self._limits, self._wall_clock())
            except JournalFailed as error:
                self.dropped += len(events)
                if not self._failing:
                    event(_LOG, logging.WARNING, "the journal cannot be written", reason=str(error))
                self._failing = True
                return
            self._failing = False


def named(destinations: tuple[int, ...]) -> list[int | str]:
    """Destinations for a note: the first ones, and how many more there are."""
    shown: list[int | str] = list(destinations[:NAMED_MAX])
    return [*shown, f"and {len(destinations) - NAMED_MAX} more"] if len(destinations) > NAMED_MAX else shown
