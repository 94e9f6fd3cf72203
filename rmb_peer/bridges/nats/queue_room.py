"""The free room of a target queue in which a write beyond a limit would drop a job, or delay its own retry."""

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from rmb_peer.bridges.core.limits import Overflow, counted_limits, overflow_at, stored_bytes
from rmb_peer.bridges.core.stores import stored_subject
from rmb_peer.bridges.core.subject_waits import SubjectWaits
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.stream import subject_counts

STUCK_S = 3600.0
"""Seconds without a finished job after which a wait at a full queue fails the status. One job may take that long."""

_PER_SUBJECT = "max_msgs_per_subject"


@dataclass
class _Queue:
    """What the subscriptions that write to one queue share.

    Attributes:
        standstill: how many jobs it held when one had to wait, and since when; `None` once a job has fitted.
    """

    writing: asyncio.Lock = field(default_factory=asyncio.Lock)
    standstill: tuple[int, float] | None = None
    subjects: SubjectWaits = field(default_factory=SubjectWaits)


_QUEUES: WeakKeyDictionary[NatsConnection, defaultdict[str, _Queue]] = WeakKeyDictionary()


class QueueRoom:
    """What a queue held at a `STREAM.INFO` response, plus the jobs that were added since."""

    def __init__(self, connection: NatsConnection, info: Mapping[str, Any], queue: _Queue) -> None:
        self._connection = connection
        self._info = info
        self._queue = queue
        self._config = info["config"]
        self._limits = counted_limits(self._config)
        self._used = {"max_msgs": info["state"]["messages"], "max_bytes": info["state"]["bytes"]}
        self._on_subject: dict[str, int] = {}

    async def add(self, subject: str, size_bytes: int, waits_per_subject: bool = True) -> tuple[str, Overflow | None]:
        """Count one more job. Return the name of a limit that it exceeds, and what becomes of it; or `("", None)`."""
        replaces = False
        filter_ = stored_subject(self._config, subject) or ">"  # else it may get any subject
        if subject_limit := self._limits.get(_PER_SUBJECT):
            self._used[_PER_SUBJECT] = await self._count_on(filter_) + 1
            is_certain = filter_ != ">" and self._config["discard"] == "old"
            replaces = is_certain and self._used[_PER_SUBJECT] > subject_limit
        self._used["max_msgs"] += not replaces
        self._used["max_bytes"] += stored_bytes(self._config, subject, size_bytes)
        exceeded = next((name for name, limit in self._limits.items() if self._used[name] > limit), "")
        overflow = overflow_at(exceeded, self._info) if exceeded else None
        if (exceeded, overflow) == (_PER_SUBJECT, "waits") and not (waits_per_subject and self._may_wait_for(filter_)):
            overflow = "pushes out"
        if overflow != "waits":
            self._queue.standstill = None
            if subject_limit:
                self._note_count(filter_, min(self._used[_PER_SUBJECT], subject_limit))
        return exceeded, overflow

    async def _count_on(self, filter_: str) -> int:
        if filter_ not in self._on_subject:
            counts = await subject_counts(self._connection, self._config["name"], filter_)
            self._note_count(filter_, max(counts.values(), default=0))
        return self._on_subject[filter_]

    def _note_count(self, filter_: str, count: int) -> None:
        self._on_subject[filter_] = count
        self._queue.subjects.counted(filter_, count, time.monotonic())

    def _may_wait_for(self, filter_: str) -> bool:
        added = self._used["max_msgs"] - self._info["state"]["messages"]
        return self._queue.subjects.may_wait(filter_, self._info, added, time.monotonic())

    def note_wait(self) -> bool:
        """Note that a job waits. Return whether the queue has neither shrunk nor taken a job for `STUCK_S`."""
        held = self._info["state"]["messages"]
        before, since_s = self._queue.standstill or (held, time.monotonic())
        self._queue.standstill = held, time.monotonic() if held < before else since_s
        return time.monotonic() - self._queue.standstill[1] > STUCK_S


@asynccontextmanager
async def reserved_room(connection: NatsConnection, queue: str) -> AsyncIterator[QueueRoom]:
    """Measure a queue, and keep this bridge's other subscriptions from writing to it until the block ends."""
    shared = _QUEUES.setdefault(connection, defaultdict(_Queue))[queue]
    async with shared.writing:
        yield QueueRoom(connection, await connection.api(f"STREAM.INFO.{queue}"), shared)
