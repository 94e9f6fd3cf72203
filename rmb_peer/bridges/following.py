"""Follows the streams of an author: asks for news, stores it here in order, remembers how far it is.

Two questions are under way, so that the author always has one to answer: a live message takes one crossing. Each answer
is checked and stored while the next one travels. Whatever fails, the position stays where everything is stored, and the
questions begin anew from there. While the author is offline, holders are read; see `core/progress.py`.
"""

import asyncio
import hashlib
import logging
import os
import random
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import zip_longest
from typing import Any

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.positions import Position, Step, recovered, step
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.questions import MESSAGES, NUMBER_MAX, Question, Reply
from rmb_peer.bridges.core.records import Record, why_unstorable
from rmb_peer.bridges.core.subjects import is_stream_name, matches, why_reserved
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsUnavailable
from rmb_peer.bridges.nats.cursor import StreamGone
from rmb_peer.bridges.nats.stream import streams_with
from rmb_peer.bridges.nats.target import NotStored, Place, Target
from rmb_peer.bridges.positions import Positions
from rmb_peer.bridges.restarts import short, unexpected
from rmb_peer.bridges.signing_work import in_thread_unless_few
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import RmbError
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import end_tasks

UNDER_WAY = 2
"""Questions that the author has at a time."""

WAIT_S = 30.0
"""How long an author holds a question while there is nothing new."""

PATIENCE_S = 20.0
"""How much longer than that an answer may take, crossing and signing included."""

RETRY_S_FIRST, RETRY_S_MAX = 0.25, 30.0
"""Pauses after a failure."""

LOOK_FOR_STREAMS_EVERY_S = 60.0
"""How often the author is asked whether it publishes further streams with these subjects."""

PROBE_S_MAX = 5.0
"""Longest pause between requests to an offline author while holders are read."""

IDLE_S = 0.05
"""Pause after a response without new records, so that a peer cannot keep the subscriber busy with empty ones."""

STREAMS_MAX = 256
"""Streams of one subscription."""

BUFFER_BYTES_MAX = 128 * 1024 * 1024
"""Responses of one subscription that wait to be stored. Further ones are dropped and requested again."""

_PEER_ERRORS = (RmbError, TimeoutError)
_TARGET_ERRORS = (NotStored, NatsUnavailable, StreamGone, JetStreamRefused)
_LISTING = ""
"""In place of a stream name, for errors in listing the streams."""

Ask = Callable[[int, str, bytes, float], Awaitable[bytes]]
"""Asks a twin a command with a payload, within seconds; raises `RmbError` with the reason when there is no answer."""

_LOG = get_logger("bridge")


@dataclass(frozen=True)
class Subscription:
    """Subjects of another author that are wanted here.

    Attributes:
        author: its key.
        twins: who is asked: the author's own twin first, then others that have stored its records.
        subject: filter with NATS wildcards.
        readers: twins to which the records are handed on; nothing means everybody who reaches us.
        left_to_others: filters of other subscriptions to this author, which store what matches both.
    """

    author: bytes
    twins: tuple[int, ...]
    subject: str
    readers: frozenset[int] | None = frozenset()
    left_to_others: tuple[str, ...] = ()

    def position_name(self, stream: str) -> str:
        """Under which the position in a stream is kept. Other subjects have another one: they begin anew."""
        text = " ".join((stream, self.subject, *sorted(self.left_to_others)))  # none of them holds a blank
        return f"{self.author.hex()}:{hashlib.blake2s(text.encode(), digest_size=8).hexdigest()}"

    def takes(self, subject: str) -> bool:
        """Whether a message is stored by this subscription."""
        return matches(self.subject, subject) and not any(
            matches(one, subject) and why_reserved(one, subject) is None for one in self.left_to_others
        )


class Follower:
    """Brings the messages of one subscription here. Every error is shown in `last_error` and retried.

    Attributes:
        counts: messages stored and answers refused, by reason.
        streams: the position in each stream of the author.
        pending: messages that wait at the author, for each stream.
        last_error: why nothing comes; empty while all is well.
        last_message_s: when the last message was stored, Unix seconds; 0 before the first.
        last_written_s: when that message had been written at its author.
    """

    def __init__(
        self,
        network: str,
        subscription: Subscription,
        ask: Ask,
        target: Target,
        positions: Positions,
        wall_clock: Callable[[], float],
    ) -> None:
        """Follow `subscription`, and store what it brings in `target`."""
        self._network = network
        self.subscription = subscription
        self._ask = ask
        self._target = target
        self._positions = positions
        self._wall_clock = wall_clock
        self.counts: Counter[str] = Counter()
        self.streams: dict[str, Position] = {}
        self.pending: dict[str, int] = {}
        self.last_error = "not asked yet"
        self.last_message_s = self.last_written_s = 0.0
        self._progress: dict[str, Progress] = {}
        self._errors: dict[str, str] = {}
        self._buffered_bytes = 0

    def skipped(self) -> dict[str, Any]:
        """Return the records that can never be stored, for the status: their total, and the latest of each stream."""
        return {
            "total": sum(progress.skipped_total for progress in self._progress.values()),
            "latest": [
                {"stream": stream, "sequence": sequence, "reason": reason}
                for stream, progress in self._progress.items()
                for sequence, reason in progress.skipped
            ],
        }

    async def run(self) -> None:
        """Follow all streams of the author until cancelled."""
        tasks: dict[str, asyncio.Task[None]] = {}
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        author, *holders = self.subscription.twins
        try:
            while True:
                try:
                    names = await self._list_streams(author)
                except Exception as error:  # noqa: BLE001 - must not end other subscriptions
                    self._failed(_LISTING, error)
                    lists = await asyncio.gather(*map(self._list_streams, holders), return_exceptions=True)
                    # Interleaved, so that one holder cannot use up the limit.
                    rows = zip_longest(*(one for one in lists if not isinstance(one, BaseException)))
                    self._start(tasks, [name for row in rows for name in row if name is not None])
                    await asyncio.sleep(pauses.next_s())
                    continue
                pauses.reset()
                await self._stop(tasks, tasks.keys() - set(names))
                self._report(_LISTING, self._start(tasks, names))
                await asyncio.sleep(LOOK_FOR_STREAMS_EVERY_S)
        finally:
            await end_tasks(tasks.values())
            self._target.close()

    async def _list_streams(self, twin: int) -> Sequence[str]:
        """Return the streams that a twin names; at most one more than the limit."""
        question = Question(self._network, self.subscription.author, (self.subscription.subject,))
        reply = Reply.from_bytes(await self._ask(twin, MESSAGES, question.to_bytes(), PATIENCE_S))
        names = reply.streams[: STREAMS_MAX + 1]
        for name in names:
            if not is_stream_name(name):
                raise BadRecord(f"{peer_name(twin)} lists {name[:40]!r}, which is not a valid stream name")
        return names

    def _start(self, tasks: dict[str, "asyncio.Task[None]"], names: Sequence[str]) -> str:
        """Follow these streams, too; return an error text if some are over the limit."""
        known, error = tasks.keys() | self.streams.keys(), ""
        for name in names:
            if name not in known and len(known) >= STREAMS_MAX:
                error = f"more than {STREAMS_MAX} streams match, and the rest is not read: use narrower subjects"
            elif name not in tasks:
                known.add(name)
                tasks[name] = asyncio.create_task(self._follow(name))
        return error

    async def _stop(self, tasks: dict[str, "asyncio.Task[None]"], names: set[str]) -> None:
        """Stop following streams that the author does not publish. Those with saved state still count to the limit."""
        await end_tasks([tasks[name] for name in names])
        for name in names:
            del tasks[name]
            self.pending.pop(name, None)
            self._errors.pop(name, None)
            if self._progress.get(name) == Progress():
                del self.streams[name], self._progress[name]

    # --- one stream ---------------------------------------------------------------------------------------------------

    async def _follow(self, stream: str) -> None:
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            try:
                progress = await self._load(stream)
                try:
                    await self._read_author(stream, progress, pauses)
                except _PEER_ERRORS as error:
                    if len(self.subscription.twins) == 1:
                        raise
                    self._failed(stream, error)
                    await self._bridge_outage(stream)
            except Exception as error:  # noqa: BLE001 - must not end other streams or subscriptions
                self._failed(stream, error)
            await asyncio.sleep(pauses.next_s())

    async def _read_author(self, stream: str, progress: Progress, pauses: Backoff) -> None:
        """Store what the author sends, until a response is lost."""
        async with aclosing(self._steps(self.subscription.twins[0], stream, progress.position)) as steps:
            async for made, signatures in steps:
                progress.enter(made.start.incarnation_ns)
                first = made.start.sequence + made.missed + 1
                if made.missed and (expired := first - 1 - progress.position.sequence) > 0:
                    self.counts["expired before they were read"] += expired - progress.ahead.count_below(first)
                await self._store(stream, progress, made, signatures, from_author=True)
                self._report(stream, "")
                pauses.reset()

    async def _bridge_outage(self, stream: str) -> None:
        """Read holders until the author responds again."""
        tasks = [asyncio.create_task(self._probe_author(stream)), asyncio.create_task(self._read_holders(stream))]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await end_tasks(tasks)
            errors = [task.exception() for task in tasks if not task.cancelled()]
        for error in errors:
            if error is not None:
                raise error

    async def _probe_author(self, stream: str) -> None:
        """Return when the author responds to a request for this stream."""
        question = replace(self._question(stream, self.streams[stream]), wait_s=0, bytes_max=1)
        pauses = Backoff(RETRY_S_FIRST, PROBE_S_MAX, random.random)
        while True:
            await asyncio.sleep(pauses.next_s())
            with suppress(*_PEER_ERRORS):
                await self._ask(self.subscription.twins[0], MESSAGES, question.to_bytes(), PATIENCE_S)
                return

    async def _read_holders(self, stream: str) -> None:
        """Read the holders in turn, each for as long as it has new records. What one claims affects only its cursor."""
        progress = await self._load(stream)
        cursors = dict.fromkeys(self.subscription.twins[1:], progress.position)
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            for holder in cursors:
                if progress.overflowed:
                    progress = await self._load(stream)
                try:
                    async with aclosing(self._steps(holder, stream, max(cursors[holder], progress.position))) as steps:
                        async for made, signatures in steps:
                            if made.records:  # their signatures prove the incarnation
                                progress.enter(made.start.incarnation_ns)
                                await self._store(stream, progress, made, signatures, from_author=False)
                            cursors[holder] = made.end
                            pauses.reset()
                            if not made.records and len(cursors) > 1:
                                break
                except _PEER_ERRORS as error:
                    self.counts["failed"] += 1
                    event(_LOG, logging.INFO, "cannot read a holder", holder=peer_name(holder), reason=_reason(error))
            await asyncio.sleep(pauses.next_s())

    async def _store(
        self, stream: str, progress: Progress, made: Step, signatures: Mapping[int, bytes], *, from_author: bool
    ) -> None:
        """Store the new records of a response and save the progress. Only the author's response can close gaps."""
        try:
            wanted = [
                (record, signatures[record.sequence])
                for record in made.records
                if not progress.is_done(record.sequence) and self._admit(progress, record, signatures[record.sequence])
            ]
            async with aclosing(self._target.store(wanted)) as stored:
                async for confirmed in stored:
                    if from_author:
                        progress.advance(confirmed[-1][0].sequence)
                    else:
                        for record, _ in confirmed:
                            progress.add(record.sequence)
                    progress.wrote(place for _, place in confirmed)
                    self.counts["stored"] += len(confirmed)
                    self.last_message_s = self._wall_clock()
                    self.last_written_s = confirmed[-1][0].timestamp_ns / 1e9
            if from_author:
                progress.advance(made.end.sequence)
        finally:
            self.streams[stream] = progress.position
            if progress != Progress():
                await self._positions.save(self.subscription.position_name(stream), progress.to_text())

    def _admit(self, progress: Progress, record: Record, signature: bytes) -> bool:
        """Return whether to publish a record. One that can never be stored is counted and named."""
        reason = why_unstorable(record, signature)
        if reason is None:
            if not self.subscription.takes(record.subject):
                return False
            reason = why_reserved(self.subscription.subject, record.subject)
            if reason is None:
                return True
        reason = short(reason)
        progress.skip(record.sequence, reason)
        self.counts["skipped"] += 1
        if self.counts["skipped"].bit_count() == 1:  # the 1st, 2nd, 4th, ...: an author must not flood the log
            where = {"author": record.author.hex(), "stream": record.stream, "sequence": record.sequence}
            event(_LOG, logging.WARNING, "message skipped", **where, reason=reason, count=self.counts["skipped"])
        return False

    def _question(self, stream: str, position: Position) -> Question:
        """Return the first request of a new flow."""
        return Question(
            self._network,
            self.subscription.author,
            (self.subscription.subject,),
            stream,
            position.incarnation_ns,
            position.sequence,
            wait_s=WAIT_S,
            flow=os.urandom(8),
        )

    async def _steps(
        self, twin: int, stream: str, cursor: Position
    ) -> AsyncGenerator[tuple[Step, Mapping[int, bytes]], None]:
        """Yield the verified responses of one flow in order, with pipelined requests; ends when one is out of order."""
        question = self._question(stream, cursor)
        reserved_bytes = 0

        async def request(question: Question) -> bytes:
            nonlocal reserved_bytes
            data = await self._ask(twin, MESSAGES, question.to_bytes(), WAIT_S + PATIENCE_S)
            if self._buffered_bytes + len(data) > BUFFER_BYTES_MAX:
                raise BadRecord(f"responses arrive faster than they are stored: over {BUFFER_BYTES_MAX} bytes wait")
            self._buffered_bytes += len(data)
            reserved_bytes += len(data)
            return data

        # After an error the author responds at once, so that the status of an idle stream recovers.
        is_retry = stream in self._errors and twin == self.subscription.twins[0]
        first = replace(question, wait_s=0) if is_retry else question
        requests = [asyncio.create_task(request(one)) for one in (first, *[question] * (UNDER_WAY - 1))]
        try:
            while True:
                size_bytes = len(await requests[0])
                reply = Reply.from_bytes(requests.pop(0).result())
                question = replace(question, incarnation_ns=reply.incarnation_ns, after=reply.through)
                requests.append(asyncio.create_task(request(question)))
                records = [record for record, _ in reply.records]
                answer, signatures = await in_thread_unless_few(partial(reply.verified, question), records)
                if answer.incarnation_ns < cursor.incarnation_ns:
                    raise BadRecord(f"{peer_name(twin)} has an older stream {stream} than the one that was read before")
                made = step(cursor, answer)
                if made is None:
                    return
                if max(made.end.incarnation_ns, made.end.sequence) > NUMBER_MAX:
                    raise BadRecord(f"{peer_name(twin)} sent a sequence or incarnation above {NUMBER_MAX}")
                yield made, signatures
                cursor, self.pending[stream], is_idle = made.end, answer.pending, not made.records
                del reply, records, answer, signatures, made
                self._buffered_bytes -= size_bytes
                reserved_bytes -= size_bytes
                if is_idle:
                    await asyncio.sleep(IDLE_S)
        finally:
            try:
                for task in requests:
                    task.cancel()
                await asyncio.gather(*requests, return_exceptions=True)
            finally:
                self._buffered_bytes -= reserved_bytes

    async def _load(self, stream: str) -> Progress:
        """Return the saved progress, plus the records that reached the target after it was saved."""
        progress = Progress.from_text(await self._positions.load(self.subscription.position_name(stream)))
        found = []
        for local in await streams_with(self._target.connection, (self.subscription.subject,)):
            since = Place(local, progress.local.get(local, 0))
            async with aclosing(self._target.stored_since(since, self.subscription.author, stream)) as records:
                found += [(record.incarnation_ns, record.sequence) async for record in records]
        # They may have come from a holder, so they say nothing about the gaps between them.
        position, stored = recovered(progress.position, found, is_kept=False)
        progress.enter(position.incarnation_ns)
        for sequence in sorted(stored):
            progress.ahead.add(sequence)
        self._progress[stream], self.streams[stream] = progress, progress.position
        return progress

    def _failed(self, stream: str, error: Exception) -> None:
        self.counts["failed"] += 1
        self._report(stream, _reason(error))

    def _report(self, stream: str, why: str) -> None:
        """Set or clear the error of one stream; another stream that works does not hide it."""
        if why and why not in self._errors.values():
            event(
                _LOG, logging.WARNING, "nothing comes from an author", author=self.subscription.author.hex(), reason=why
            )
        self._errors.pop(stream, None)
        if why:
            self._errors[stream] = why
        self.last_error = next(reversed(self._errors.values()), "")


def _reason(error: Exception) -> str:
    """Return an error as one short line."""
    if isinstance(error, _PEER_ERRORS + _TARGET_ERRORS):
        return short(str(error)) or "no answer"
    return unexpected(error)
