"""The subscriber side of stream replication: requests an author's messages, stores them in order, saves the position.

Several requests are in flight, so the author always has one to respond to and a live message needs only a one-way trip.
Each response is verified and stored while the next is in transit. After any failure, requests restart from the position
up to which everything is stored. While the author is offline, mirrors (other bridges with a copy of its messages) are
read; see `core/progress.py`.
"""

import asyncio
import logging
import os
import random
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import zip_longest
from typing import Any

from rmb_peer.bridges.absence import Absence, error_text, summary_of
from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.positions import Position, Step
from rmb_peer.bridges.core.reply_checks import action_for, checked_step
from rmb_peer.bridges.core.requests import FILTERS_MAX, MESSAGES, WAIT_S_MAX, MessagesRequest, Reply, share_digest
from rmb_peer.bridges.core.start import ALL, NEW
from rmb_peer.bridges.core.stores import is_kv_stream, is_object_stream
from rmb_peer.bridges.core.subjects import is_stream_name, uncovered
from rmb_peer.bridges.errors import NotPublished, NotReadable
from rmb_peer.bridges.identity.earlier_keys import earlier_keys
from rmb_peer.bridges.kv.key_checks import KeyChecks
from rmb_peer.bridges.messages.mirror_reader import MirrorReader, error_of_all
from rmb_peer.bridges.messages.receive_window import UNKNOWN_BYTES, ReceiveWindow
from rmb_peer.bridges.messages.renames import Renames
from rmb_peer.bridges.messages.request_pipeline import RequestPipeline
from rmb_peer.bridges.messages.signing_work import in_thread_unless_small
from rmb_peer.bridges.messages.sources import REMOVED
from rmb_peer.bridges.messages.stream_copy import StreamCopy, TooManyGaps
from rmb_peer.bridges.messages.stream_record import note_beginning, saved_streams
from rmb_peer.bridges.messages.target_rules import why_rejected
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsUnavailable
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.bridges.nats.stream import streams_with
from rmb_peer.bridges.nats.target import NotStored, Target
from rmb_peer.bridges.nats.target_fitness import why_unfit
from rmb_peer.bridges.restarts import short, unexpected
from rmb_peer.bridges.state.positions import Positions
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import BadRequest, DestinationSuspended, NoAnswer, RmbError
from rmb_peer.runtime.concurrency.tasks import end_tasks, finish, is_set_within
from rmb_peer.runtime.logs import event, get_logger

UNDER_WAY = 2
"""Minimum number of requests for a stream's messages that a subscriber keeps in flight.

More are used on a link with a long round-trip time.
"""

WAIT_S = 15.0
"""Seconds for which the publishing bridge holds a subscriber's request open while it has no new messages (long poll).
"""

RESPONSE_TIMEOUT_S = 20.0
"""Seconds that a subscriber waits for a response beyond the long-poll duration, to allow for transit and signing."""


OVERDUE_S = 3.0
SILENCE_S = 25.0
"""Two timeouts, in seconds, for a long-poll request to the publishing bridge.

If the response is late by `OVERDUE_S`, a test request checks whether that bridge is alive. If the total wait reaches
`SILENCE_S`, an error is reported. A long poll that is longer than `WAIT_S` extends that limit by the difference.
"""

CHECK_TARGET_EVERY_S = 5.0
"""Seconds between checks of whether the local target streams were deleted, recreated or restored.

After such a change, the subscription copies lost messages again or reports an error.
"""

RETRY_S_FIRST = 0.25
RETRY_S_MAX = 5.0
"""First and maximum delay, in seconds, before a subscription retries after a failure to list or copy streams."""

LOOK_FOR_STREAMS_EVERY_S = 60.0
"""Seconds between requests to the publishing bridge for the names of its streams that match the subscription."""

METERED_LOOK_FACTOR = 5
"""Multiplier of `LOOK_FOR_STREAMS_EVERY_S` on a link that is paid by volume, while no stream has an error."""

PROBE_S_MAX = 5.0
"""Maximum seconds between test requests to an offline publishing bridge, which detect its return.

Meanwhile the subscriber reads other bridges' copies of the stream.
"""

IDLE_S = 0.05
"""Seconds to pause after an early response without messages, so that a peer cannot cause a busy loop."""

DOUBLINGS_MAX = 4
"""Maximum number of times that the response timeout is doubled.

It doubles after each consecutive timeout, so that even a very large message arrives.
"""

STORE_GRACE_S = 2.0
"""How long a stop or reload waits for the messages in flight, which a work queue would otherwise get again."""

HOLD_S = 60.0
"""How long a response is kept for a full queue. A new request then shows the publisher that this site is there."""

STREAMS_MAX = 256
"""Maximum number of source streams per subscription."""

SAMPLE_BYTES = 128 * 1024
"""Size of a response that is requested only for its subjects."""

_NO_SHARE = share_digest(("no share",))
"""Marks a request whose messages the publisher must not count as delivered."""

_PEER_ERRORS = (RmbError, TimeoutError)
_TARGET_ERRORS = (NotStored, NatsUnavailable, StreamGone, JetStreamRefused)
_LISTING = ""
"""The key in `Follower._errors` for a failure to list the publisher's streams.

All other keys in that dictionary are stream names.
"""

Ask = Callable[[int, str, bytes, float], Awaitable[bytes]]
"""Callback `(twin, command, payload, timeout_s)` that returns a request's response, or raises `RmbError`."""

_LOG = get_logger("bridge")


class _NotMirrored(NotReadable):
    """The end of a chain lacks subjects that only the publisher would serve."""


class _Held(NotStored):
    """The last `count` messages of a response wait for a queue. `retry` tries to store them."""

    def __init__(self, retry: Callable[[], Awaitable[None]], count: int) -> None:
        super().__init__("jobs wait for a queue")
        self.retry = retry
        self.count = count


@dataclass
class _Reading:
    """What a subscription remembers of one source stream, until the publisher withdraws it.

    Attributes:
        task: copies the stream; `None` once the subscription has ended.
        pending: the number of messages not stored yet; `None` before the first response.
        key_checks: compares the keys of a KV bucket or object store.
        checked_client, checked_s: the NATS client and the time of the latest check of the target.
        response_bytes: the size of the latest response.
        timeouts: the number of consecutive responses that did not come in time.
        gave_up: the latest response counted as lost.
    """

    task: asyncio.Task[None] | None = None
    pending: int | None = None
    key_checks: KeyChecks | None = None
    checked_client: object = None
    checked_s: float = 0.0
    response_bytes: int = UNKNOWN_BYTES
    timeouts: int = 0
    gave_up: bool = False


class Follower:
    """Copies the NATS streams that match one subscription from a remote bridge into the local JetStream.

    Every error is shown in `last_error` and retried.

    Attributes:
        counts: messages stored and responses rejected, by reason.
        copies: the replication state of each of the author's streams.
        only_mirrored: the subjects that mirrors offer, but that are not copied: the publisher serves others directly.
        targets: the local streams that capture its subjects.
        accepts_key: returns whether an earlier key of the author is still valid for what mirrors have stored.
    """

    def __init__(
        self,
        network: str,
        subscription: Subscription,
        ask: Ask,
        target: Target,
        positions: Positions,
        wall_clock: Callable[[], float],
        windows: dict[int, ReceiveWindow],
        *,
        accepts_key: Callable[[bytes], Awaitable[bool]],
        compression: bool = True,
        metered: bool = False,
    ) -> None:
        """Set up the copying of the remote NATS messages that `subscription` selects into the local JetStream,
        `target`.

        `ask` sends a request to another bridge, and `positions` stores how far copying has got. `windows` holds each
        peer's limit on buffered response bytes, and is shared with other subscriptions. `compression` allows
        compressed responses. With `metered`, an idle stream has only one request open at its publisher, for as long as
        publishers allow.
        """
        self._metered = metered
        self._compression = compression
        self._network = network
        self.subscription = subscription
        self._ask = ask
        self._target = target
        self._positions = positions
        self._wall_clock = wall_clock
        self.counts: Counter[str] = Counter()
        self.copies: dict[str, StreamCopy] = {}
        self._readings: dict[str, _Reading] = {}
        self._errors = {_LISTING: "not asked yet"}
        self._target_error = ""
        self.only_mirrored: list[str] = []
        self.targets: list[str] = []
        self.accepts_key = accepts_key
        self._renames = Renames(subscription, positions, lambda name: name in self._tasks, self._ask_author)
        self._changing = asyncio.Lock()
        self._is_listing_stale = asyncio.Event()
        self._windows = windows

    @property
    def pending(self) -> Mapping[str, int]:
        """The number of messages not stored yet, for each stream that has had a response."""
        return {name: one.pending for name, one in self._readings.items() if one.pending is not None}

    @property
    def key_checks(self) -> Mapping[str, KeyChecks]:
        """The comparisons of the KV buckets and object stores, by source stream."""
        return {name: one.key_checks for name, one in self._readings.items() if one.key_checks is not None}

    @property
    def _tasks(self) -> Mapping[str, asyncio.Task[None]]:
        return {name: one.task for name, one in self._readings.items() if one.task is not None}

    @property
    def streams(self) -> dict[str, Position]:
        """How far each of the remote bridge's streams has been replicated, by stream name."""
        return {
            stream: copy.progress.latest if copy.progress.is_chained else copy.progress.reached
            for stream, copy in self.copies.items()
        }

    @property
    def last_error(self) -> str:
        """The most recent replication error; empty if the subscription is healthy."""
        losses = (copy.loss for copy in self.copies.values() if copy.progress.lost)
        errors = [*reversed(self._errors.values()), self._target_error, *losses]
        return summary_of(next(filter(None, errors), ""), errors)

    @property
    def last_message_s(self) -> float:
        """When the last message was stored, Unix seconds; 0 before the first."""
        return max((copy.last_message_s for copy in self.copies.values()), default=0.0)

    @property
    def last_written_s(self) -> float:
        """The Unix time, in seconds, at which the most recently copied message was written to its original, remote
        stream.
        """
        return max(((one.last_message_s, one.last_written_s) for one in self.copies.values()), default=(0.0, 0.0))[1]

    def skipped(self) -> dict[str, Any]:
        """Return the source messages that were skipped instead of stored, for the status report.

        `total` is their number; `latest` lists the most recent ones of each stream with sequence and reason.
        """
        return {
            "total": sum(copy.progress.skipped_total for copy in self.copies.values()),
            "latest": [
                {"stream": stream, "sequence": sequence, "reason": reason}
                for stream, copy in self.copies.items()
                for sequence, reason in copy.progress.skipped
            ],
        }

    def is_draining(self) -> bool:
        """Return whether a full target that keeps making room is the only cause of errors."""
        draining = {stream for stream, copy in self.copies.items() if copy.is_draining}
        has_loss = any(copy.progress.lost for copy in self.copies.values())
        return bool(draining) and draining >= self._errors.keys() and not (has_loss or self._target_error)

    def blocked(self) -> list[dict[str, Any]]:
        """Return the stream, sequence and reason of each message that blocks copying because NATS rejects it.

        `temporary` marks a rejection that can end by itself.
        """
        return [
            {"stream": stream, "sequence": copy.blocked[0].sequence, "reason": copy.blocked[1]}
            | ({"temporary": True} if copy.may_unblock else {})
            for stream, copy in self.copies.items()
            if copy.blocked is not None
        ]

    @asynccontextmanager
    async def paused(self, stream: str) -> AsyncIterator[StreamCopy]:
        """Pause the copying of a remote stream during the `with` block, and yield the object that tracks its progress.

        The caller may change that progress, for example to rewind or to skip a message.

        Raises:
            BadRequest: the stream is not being replicated.
        """
        async with self._changing:
            if stream not in self._tasks:
                raise BadRequest(f"the publisher no longer offers stream {stream}")
            await end_tasks([self._tasks[stream]])
            try:
                yield self.copies[stream]
            finally:
                if stream in self._tasks:  # the subscription may have ended
                    self._readings[stream].task = asyncio.create_task(self._follow(stream))

    async def run(self) -> None:
        """Discover and replicate all matching streams of the author until cancelled."""
        watching = asyncio.create_task(self._watch_target())
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        try:
            while True:
                try:
                    listing = await self._list_author()
                    names = listing.streams
                    await note_beginning(self._positions, self.subscription, names, self._wall_clock())
                except Exception as error:  # noqa: BLE001 - must not end other subscriptions
                    self.only_mirrored = []
                    await self._start_without_author(error)
                    await asyncio.sleep(backoff.next_s())
                    continue
                backoff.reset()
                await self._stop(self._tasks.keys() - set(names))
                self._report(_LISTING, self._start(names))
                self.only_mirrored = uncovered(await self._mirrored(), listing.share) if self._is_part(listing) else []
                for _ in range(METERED_LOOK_FACTOR if self._metered else 1):
                    if await is_set_within(self._is_listing_stale, LOOK_FOR_STREAMS_EVERY_S) or self._errors:
                        break  # the publisher may have withdrawn a stream
                self._is_listing_stale.clear()
        finally:
            tasks = self._tasks
            for reading in self._readings.values():
                reading.task = None
            await end_tasks([watching, *tasks.values()])
            self._target.close()
            await finish(self._close_copies(), STORE_GRACE_S)

    async def _close_copies(self) -> None:
        """Save that copying has stopped cleanly. If that fails, the next start searches the targets."""
        closing = (asyncio.wait_for(copy.close(), STORE_GRACE_S) for copy in self.copies.values())
        await asyncio.gather(*closing, return_exceptions=True)

    async def _start_without_author(self, outage: Exception) -> None:
        """Start the streams that the mirrors list, or else the saved ones, which this site may serve as a mirror."""
        if not _is_refusal(outage):
            self._failed(_LISTING, outage)
        rows = zip_longest(*(listing.streams for listing in await self._list_mirrors()))
        names = [name for row in rows for name in row if name is not None]  # one mirror cannot use up the limit
        try:
            # At the end of a chain, the publisher's refusal is normal, and no error while a mirror has the streams.
            if names and _is_refusal(outage):
                await note_beginning(self._positions, self.subscription, names, self._wall_clock())
                lacking = str(outage) if isinstance(outage, _NotMirrored) else ""
                self._report(_LISTING, self._start(names, outage) or lacking)
                return
            if _is_refusal(outage):
                self._failed(_LISTING, outage)
            self._start(
                [*names, *([] if self.copies else await saved_streams(self._positions, self.subscription))], outage
            )
        except Exception as error:  # noqa: BLE001 - must not end other subscriptions
            self._failed(_LISTING, error)

    async def _watch_target(self) -> None:
        """Check periodically that local streams capture the subscription's subjects, and would lose no job.

        This reveals the problem even while no messages arrive.
        """
        subject = self.subscription.target_filter
        may_replace = self.subscription.options.may_replace
        while True:
            try:
                self.targets = await streams_with(self._target.connection, (subject,))
                self._target_error = await self._why_rejected() or await why_unfit(
                    self._target.connection, self.targets, subject, may_replace=may_replace
                )
            except Exception as error:  # noqa: BLE001 - must not end the subscription
                self._target_error = _reason(error)
            await asyncio.sleep(RETRY_S_FIRST * 4 if self._target_error else CHECK_TARGET_EVERY_S)

    async def _why_rejected(self) -> str:
        own = self.subscription
        return await why_rejected(self._target.connection, own.scope, own.overlapping, has_mirrors=len(own.twins) > 1)

    async def _check_setup(self) -> None:
        if why := await self._why_rejected():
            raise NotStored(why)

    async def _ask_author(self, payload: bytes) -> bytes:
        return await self._ask(self.subscription.twins[0], MESSAGES, payload, WAIT_S + RESPONSE_TIMEOUT_S)

    async def _sample(self, stream: str, after: int) -> tuple[int, list[str]]:
        """Return the stream's creation time and some subjects after `after`. These messages do not count as sent."""
        question = self._first_request(stream, Position(0, after))
        question = replace(question, wait_s=0, bytes_max=SAMPLE_BYTES, share_digest=_NO_SHARE)
        reply = Reply.from_bytes(await self._ask_author(question.to_bytes()))
        if reply.moved:  # the publisher adds the time to a position that has none
            question = replace(question, after=reply.through, after_time_ns=reply.through_time_ns)
            reply = Reply.from_bytes(await self._ask_author(question.to_bytes()))
        answer, _ = await asyncio.to_thread(reply.verified, question)
        return reply.incarnation_ns, [record.subject for record in answer.records]

    async def count_at_source(self) -> int:
        """Return how many matching messages the publisher holds."""
        own = self.subscription
        question = MessagesRequest(self._network, own.author, (own.subject,), bytes_max=1, share_digest=_NO_SHARE)
        count = 0
        for stream in self.pending:
            payload = replace(question, stream=stream, flow=os.urandom(8)).to_bytes()
            reply = Reply.from_bytes(await self._ask_author(payload))
            count += reply.count + reply.pending
        return count

    async def _list_streams(self, twin: int) -> Reply:
        """Ask the bridge of `twin` for its streams and subjects that match this subscription's subject filter.

        Return at most `STREAMS_MAX` + 1 names, so that the caller can tell when the limit is exceeded.
        """
        own = self.subscription
        digest = share_digest(()) if len(own.twins) > 1 else b""
        question = MessagesRequest(self._network, own.author, (own.subject,), share_digest=digest)
        reply = Reply.from_bytes(await self._ask(twin, MESSAGES, question.to_bytes(), RESPONSE_TIMEOUT_S))
        names = reply.streams[: STREAMS_MAX + 1]
        for name in names:
            if not is_stream_name(name):
                raise BadRecord(f"{peer_name(twin)} lists {name[:40]!r}, which is not a valid stream name")
        return Reply(streams=names, share=reply.share[:FILTERS_MAX])

    async def _list_mirrors(self) -> list[Reply]:
        """Return the listings of the mirrors that respond."""
        listings = await asyncio.gather(*map(self._list_streams, self.subscription.twins[1:]), return_exceptions=True)
        return [listing for listing in listings if isinstance(listing, Reply)]

    async def _mirrored(self) -> list[str]:
        """Return the subjects of the mirrors that respond."""
        return [one for mirror in await self._list_mirrors() for one in mirror.share or (self.subscription.subject,)]

    def _is_part(self, listing: Reply) -> bool:
        return bool(listing.share and uncovered((self.subscription.subject,), listing.share))

    async def _list_author(self) -> Reply:
        """Return the publisher's listing.

        Raises:
            NotReadable: it refuses this site; or this is the end of a chain, whose mirrors have more subjects.
        """
        own = self.subscription
        listing = await self._list_streams(own.twins[0])
        if not self._is_part(listing):
            return listing
        # If a chain went back to a publisher that shares less, the other subjects would stop without an error.
        loaded = {name: copy.progress for name, copy in self.copies.items() if copy.progress.is_chained}
        chained = [one for one in (await saved_streams(self._positions, own) | loaded).values() if one.is_chained]
        mirrored = await self._mirrored() if chained else []
        supplied = [filter_ for progress in chained for filter_ in progress.supplied_filters]
        if not uncovered([*mirrored, *supplied], listing.share):
            return listing
        if mirrored and (lacking := uncovered(listing.share, mirrored)):
            advice = "ask the publisher to share it with a mirror, or the chain's subjects with this site"
            raise _NotMirrored(f"no mirror has {short(' '.join(lacking))}: {advice}")
        raise NotReadable(f"the publisher shares only a part of {own.subject}, so this site needs its mirrors")

    def _start(self, names: Sequence[str], outage: Exception | None = None) -> str:
        """Start a task that copies each of the remote streams `names`, unless the stream is already being copied.

        Return an error message if there are more than `STREAMS_MAX` streams, else an empty string. With `outage`,
        the error of a request to the author, the tasks begin with the mirrors.
        """
        error = ""
        for name in names:
            reading = self._readings.get(name, _Reading())
            if name not in self.copies and len(self.copies) >= STREAMS_MAX:
                error = f"more than {STREAMS_MAX} streams match, and the rest is not read: use narrower subjects"
            elif reading.task is None:
                self._readings[name] = reading
                self.copies.setdefault(name, self._new_copy(name))
                if is_kv_stream(name) or is_object_stream(name):
                    earlier = partial(earlier_keys, self._positions, self.subscription.twins[0])
                    reading.key_checks = KeyChecks(
                        self._network, self.subscription, name, self._target, self._ask_author, self.counts, earlier
                    )
                self._errors = {name: "not asked yet"} | self._errors
                reading.task = asyncio.create_task(self._follow(name, outage))
        return error

    def _new_copy(self, stream: str) -> StreamCopy:
        return StreamCopy(self.subscription, stream, self._target, self._positions, self.counts, self._wall_clock)

    async def _stop(self, names: set[str]) -> None:
        """Stop copying the remote streams `names`.

        A stopped stream with saved progress still counts towards the subscription's limit of `STREAMS_MAX` streams.
        """
        async with self._changing:
            await end_tasks([task for name, task in self._tasks.items() if name in names])
            for name in names:
                del self._readings[name]
                self._errors.pop(name, None)
                self.copies[name].blocked = None
                if not self.copies[name].progress.is_used:
                    del self.copies[name]

    # --- one stream ---------------------------------------------------------------------------------------------------

    async def _follow(self, stream: str, outage: Exception | None = None) -> None:
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            try:
                await self._check_setup()  # with a position, it would not continue after the one that is removed
                await self.copies[stream].load(partial(self._sample, stream))
                try:
                    if outage is None:
                        await self._continue_renamed(stream)
                        await self._read_author(stream, backoff)
                except _PEER_ERRORS as error:
                    outage = error
                    if isinstance(error, RmbError) and error.code == NotPublished.code:
                        self._is_listing_stale.set()
                if outage is not None:
                    await self._read_during_outage(stream, outage)
            except _Held as held:
                await self._feed_queue(stream, held)
                backoff.reset()
            except Exception as error:  # noqa: BLE001 - must not end other streams or subscriptions
                self._failed(stream, error)
            outage = None
            await asyncio.sleep(backoff.next_s())

    async def _store_or_hold(
        self, stream: str, made: Step, signatures: Mapping[int, bytes], *, from_author: bool
    ) -> None:
        """Store a response, or raise `_Held`, which ends the requests: they would use up the peer's receive window."""
        copy = self.copies[stream]
        if made.records and not (copy.progress.written or copy.progress.repeats):
            await self._renames.report_repeats(copy, made.records[0].timestamp_ns)
        if made.records:  # the queue may be newer than this flow
            await self._check_setup()
        try:
            await _store(copy, made, signatures, from_author=from_author)
        except NotStored as wait:
            if not copy.awaits_room(wait):
                raise
            self._report(stream, _reason(wait), is_routine=copy.is_draining)
            done = made.records.index(wait.record) if wait.record else 0
            if done:  # no later response reports what the position has passed
                self._list_removed(copy, made)
                made = replace(made, records=made.records[done:], removed=0)
            retry = partial(self._store_or_hold, stream, made, signatures, from_author=from_author)
            raise _Held(retry, len(made.records)) from None
        self._list_removed(copy, made)

    async def _continue_renamed(self, stream: str) -> None:
        copy = self.copies[stream]
        if copy.is_new and (name := await self._renames.former_name(self._first_request(stream, Position()))):
            await copy.continue_from(self._new_copy(name))

    def _list_removed(self, copy: StreamCopy, made: Step) -> None:
        if made.removed:
            self.counts[REMOVED] += made.removed
            copy.list_missed(made.start.sequence + 1, made.removed, "were removed")
            copy.report_missed(made.removed)

    async def _feed_queue(self, stream: str, held: _Held) -> None:
        """Store a held response as the workers make room, so that it does not cross the link again for each job."""
        clock = asyncio.get_running_loop().time
        until_s = clock() + HOLD_S
        backoff = Backoff(IDLE_S, RETRY_S_MAX, random.random)
        reading = self._readings[stream]
        later = max(0, (reading.pending or 0) - held.count)
        while clock() < until_s:
            reading.pending = later + held.count
            await asyncio.sleep(backoff.next_s())
            try:
                if not await self._is_target_changed(stream):
                    was_blocked = self.copies[stream].blocked is not None
                    await held.retry()
                    if was_blocked:
                        self._report(stream, "")
                    reading.pending = later
                return
            except _Held as again:
                if again.count < held.count:
                    backoff.reset()
                held = again
            except Exception as error:  # noqa: BLE001 - must not end other streams or subscriptions
                self._failed(stream, error)
                return

    async def _await_start(self, stream: str) -> None:
        """Wait while the configured `start` is beyond the stream's end, which the publisher would take instead."""
        progress = self.copies[stream].progress
        start = progress.start
        has_copied = progress.coverage.marks or progress.ahead.bounds
        if start in (ALL, NEW) or start != self.subscription.options.start or has_copied:
            return
        question = replace(self._first_request(stream, Position()), start_sequence=NEW.sequence, start_time_ns=0)
        backoff = Backoff(RETRY_S_FIRST, LOOK_FOR_STREAMS_EVERY_S if self._metered else RETRY_S_MAX, random.random)
        while (end := Reply.from_bytes(await self._ask_author(question.to_bytes()))).moved and (
            start.sequence > end.through + 1 or start.time_ns > max(end.through_time_ns, self._wall_clock() * 1e9)
        ):
            if stream in self._errors:
                event(_LOG, logging.WARNING, "waiting for the stream to reach `start`", stream=stream, last=end.through)
            self.counts["checks before `start` was reached"] += 1
            self._report(stream, "")
            await asyncio.sleep(backoff.next_s())

    async def _read_author(self, stream: str, backoff: Backoff) -> None:
        """Read a stream from the publishing bridge and store its messages locally, resetting `backoff` after each
        response.

        Return when reading must restart: a response was lost, the publisher told this bridge to continue from another
        position, the local server was down, or its stream may have lost messages.
        """
        copy = self.copies[stream]
        reading = self._readings[stream]
        progress = copy.progress
        connection = self._target.connection
        await connection.client()
        # This raises if the publisher still shares less than the mirrors, so that the chain goes on.
        if progress.is_chained:
            await self._list_author()
        await self._await_start(stream)
        if keys := reading.key_checks:
            keys.interrupted()
        async with aclosing(self._steps(stream, progress.position)) as steps:
            async for made, signatures, pending in steps:
                if not connection.up.is_set():  # after the outage, this response will say nothing about the publisher
                    await connection.client()
                    self._errors.setdefault(stream, "the publisher has not responded since NATS came back")
                    return
                if await self._is_target_changed(stream):
                    return
                progress.is_chained = False
                copy.hops = 1
                if made.missed and copy.is_new and not keys:
                    await self._renames.list_missed(copy, made.start.sequence + made.missed)
                copy.pass_expired(made)
                reading.pending = pending + len(made.records)
                try:
                    await self._store_or_hold(stream, made, signatures, from_author=True)
                except NotStored as error:
                    reading.pending = pending + sum(one.sequence > copy.confirmed for one in made.records)
                    # A full object store may still hold chunks that the source has replaced.
                    if keys and error.lacks_room:
                        await keys.make_room(progress)
                    raise
                copy.note_pending(pending)
                if keys:
                    keys.stored(made, pending)
                del made  # or every idle stream would keep its last response in memory
                if not pending and progress.coverage.reread_through:  # the last marked message may be gone
                    progress.coverage.reread_through = 0
                    await copy.save()
                reading.pending = pending
                if keys:
                    try:
                        await keys.compare_if_due(progress)
                    except _PEER_ERRORS + _TARGET_ERRORS as error:  # copying goes on
                        keys.error = f"cannot compare the keys of {stream}: {_reason(error)}"
                self._report(stream, keys.error if keys else "")
                backoff.reset()

    async def _is_target_changed(self, stream: str) -> bool:
        """Check the target if that is due. Call this before writing, which replaces the evidence of a restore."""
        client = await self._target.connection.client()
        now_s = asyncio.get_running_loop().time()
        reading = self._readings[stream]
        # A new connection is checked at once, because the server may have been restored in between.
        if client is reading.checked_client and now_s - reading.checked_s < CHECK_TARGET_EVERY_S:
            return False
        reading.checked_client = client
        reading.checked_s = now_s
        return await self.copies[stream].is_target_changed()

    async def _read_during_outage(self, stream: str, outage: Exception) -> None:
        """Read a stream from mirrors (other bridges with a copy of it) until the publishing bridge serves it again."""
        progress = self.copies[stream].progress
        # Only the publisher knows where `new` is. A chain never reaches it, and takes the mirror's end.
        if len(self.subscription.twins) == 1 or (progress.start == NEW and not _is_refusal(outage)):
            raise outage

        def failed(error: Exception) -> None:
            nonlocal outage
            outage = error
            progress.is_chained |= _is_refusal(error)
            if progress.is_chained and (keys := self._readings[stream].key_checks):
                keys.cannot_compare("this site is not among its publisher's `readers`")

        def report(mirror_error: str) -> None:
            self._report(stream, mirror_error if _is_refusal(outage) else _reason(outage))

        failed(outage)
        self._failed(stream, outage)
        await _until_first_ends([self._probe_author(stream, failed), self._read_mirrors(stream, report)])

    async def _probe_author(self, stream: str, failed: Callable[[Exception], None] = lambda error: None) -> None:
        """Send test requests for `stream` to the offline publishing bridge, with backoff, until it responds."""
        question = replace(self._first_request(stream, self.copies[stream].progress.position), wait_s=0, bytes_max=1)
        backoff = Backoff(RETRY_S_FIRST, PROBE_S_MAX, random.random)
        while True:
            await asyncio.sleep(backoff.next_s())
            was_chained = self.copies[stream].progress.is_chained
            try:
                if was_chained:
                    await self._list_author()
                await self._ask(self.subscription.twins[0], MESSAGES, question.to_bytes(), RESPONSE_TIMEOUT_S)
                self._readings[stream].timeouts = 0  # they were caused by an outage, not by a large message
                return
            except _PEER_ERRORS as error:
                failed(error)
                if self.copies[stream].progress.is_chained and not was_chained:
                    return  # start again, so that the mirrors respond at once with their subjects

    async def _read_mirrors(self, stream: str, report: Callable[[str], None]) -> None:
        """Copy a stream's messages from all its mirrors at once, storing one response at a time.

        `report` gets why no mirror stands in for the publisher. Return if reading must restart: the target may
        have lost messages, or a chain brings subjects that the position does not hold for.
        """
        copy = self.copies[stream]
        await copy.load()
        storing = asyncio.Lock()
        mirrors = [MirrorReader(twin, copy, self.accepts_key, storing) for twin in self.subscription.twins[1:]]

        async def read(mirror: MirrorReader) -> None:
            backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
            while True:
                requests = self._pipeline(mirror.twin, stream, WAIT_S + RESPONSE_TIMEOUT_S)
                steps = mirror.steps(requests, partial(self._first_request, stream), UNDER_WAY, IDLE_S)
                try:
                    async for made, signatures, reply in steps:
                        if await self._is_target_changed(stream) or await copy.widen_for(made.share):
                            return
                        await self._store_or_hold(stream, made, signatures, from_author=False)
                        self._readings[stream].pending = reply.pending
                        copy.note_pending(reply.pending)
                        copy.hops = 1 + min((other.hops for other in mirrors if not other.error), default=0)
                        report(error_of_all(mirrors, copy.progress.supplied_filters))
                        backoff.reset()
                        del made, signatures, reply
                except TooManyGaps as error:  # another mirror may still fill some
                    mirror.error = _reason(error)
                    self._failed(stream, error)
                except _PEER_ERRORS as error:
                    self.counts["failed"] += 1
                    holder = peer_name(mirror.twin)
                    event(_LOG, logging.INFO, "cannot read a holder", holder=holder, reason=_reason(error))
                    mirror.error = f"cannot read the mirror {holder}: {_reason(error)}"
                    report(error_of_all(mirrors, copy.progress.supplied_filters))
                finally:
                    await steps.aclose()
                    await requests.close()
                await asyncio.sleep(backoff.next_s())

        await _until_first_ends(map(read, mirrors))

    def _pipeline(self, twin: int, stream: str, timeout_s: float) -> RequestPipeline:
        window = self._windows.setdefault(twin, ReceiveWindow())
        expected_bytes = self._readings[stream].response_bytes
        return RequestPipeline(partial(self._ask, twin, MESSAGES), window, expected_bytes, timeout_s)

    def _first_request(self, stream: str, position: Position) -> MessagesRequest:
        """Return the request that asks another bridge for the messages of `stream` after `position`.

        It has a new random `flow` id. Follow-up requests repeat that id, so that the other bridge continues each
        response where the previous response ended.
        """
        copy = self.copies[stream]
        return MessagesRequest(
            self._network,
            self.subscription.author,
            (self.subscription.subject,),
            stream,
            position.incarnation_ns,
            position.sequence,
            wait_s=WAIT_S,
            flow=os.urandom(8),
            after_time_ns=position.time_ns,
            start_sequence=copy.progress.start.sequence,
            start_time_ns=copy.progress.start.time_ns,
            confirmed=copy.confirmed,
            packed=True,
            zstd=self._compression,
            batch_signature=self.subscription.options.batch_signatures,
            # Longer signatures must not be the reason that a message is skipped or stays blocked.
            large_groups=copy.blocked is None and not self.subscription.options.skip_oversized,
            share_digest=share_digest(copy.progress.coverage.share),
            overlapping=tuple(one.subject for one in self.subscription.overlapping),
            left_out=copy.progress.omitted.left_out(position),
        )

    async def _steps(
        self, stream: str, cursor: Position
    ) -> AsyncGenerator[tuple[Step, Mapping[int, bytes], int], None]:
        """Read a stream from the publishing bridge with pipelined requests, starting at the position `cursor`.

        For each verified response, yield a `Step` (its messages, with its start and end positions), the messages'
        signatures by sequence, and the number of messages still to come. Stop if a response is lost or out of order, or
        the publisher reports another position to continue from.
        """
        copy = self.copies[stream]
        reading = self._readings[stream]
        twin = self.subscription.twins[0]
        peer = peer_name(twin)
        question = self._first_request(stream, cursor)
        if self._metered:
            question = replace(question, wait_s=WAIT_S_MAX)
        doublings = min(reading.timeouts, DOUBLINGS_MAX)
        requests = self._pipeline(twin, stream, (question.wait_s + RESPONSE_TIMEOUT_S) * 2**doublings)
        is_first = True
        try:
            # The first request goes alone, so that no other can overtake it. After an error the author responds to it
            # at once, so that the status of an idle stream recovers.
            is_urgent = stream in self._errors or reading.key_checks is not None
            await requests.ensure_one(replace(question, wait_s=0) if is_urgent else question)
            while True:
                if await self._is_lost(stream, requests, question.wait_s):
                    return
                reply = await requests.take()
                reading.response_bytes = requests.plain_bytes
                reading.gave_up = False
                reading.timeouts = 0
                starts_at_all = copy.progress.start == ALL
                action = action_for(reply, cursor, peer, is_first=is_first, starts_at_all=starts_at_all)
                end = Position(reply.incarnation_ns, reply.through, reply.through_time_ns)
                if action == "move":
                    await copy.move(end)
                if action != "read":
                    return
                if reply.share:
                    if await copy.take_share(reply.share):
                        return
                    question = replace(question, share_digest=share_digest(reply.share))
                is_first = False
                question = replace(
                    question,
                    incarnation_ns=reply.incarnation_ns,
                    after=reply.through,
                    after_time_ns=reply.through_time_ns,
                    confirmed=copy.confirmed,
                    left_out=copy.progress.omitted.left_out(end),
                )
                requests.fill(question, 1 if self._metered and not reply.count else UNDER_WAY)
                answer, signatures = await in_thread_unless_small(
                    partial(reply.verified, question), reply.count, reply.unpacked_bytes(question)
                )
                if (made := checked_step(cursor, answer, peer, stream)) is None:
                    return
                removed = copy.progress.coverage.unread(reply.removed, made.end)
                yield replace(made, removed=removed), signatures, answer.pending
                cursor = made.end
                is_idle = not made.records
                del reply, answer, signatures, made
                await requests.ensure_one(question)
                if is_idle and requests.waited_s < WAIT_S / 2:
                    await asyncio.sleep(IDLE_S)
        except NoAnswer:
            reading.timeouts += 1
            raise
        finally:
            await requests.close()

    async def _is_lost(self, stream: str, requests: RequestPipeline, wait_s: float) -> bool:
        """Wait for the publishing bridge's next response. Return true if the response counts as lost.

        When the response is overdue after a long poll of `wait_s`, send a test request. If the test request is answered
        first, the response counts as lost. This happens after that bridge restarts. The loss is reported as an absence,
        because the repeated request starts a new wait of `SILENCE_S`.

        A slow link can look the same. So after one lost response, the next one is awaited without a test request.
        """
        if await requests.wait(wait_s + OVERDUE_S):
            return False
        peer = peer_name(self.subscription.twins[0])
        silence_s = SILENCE_S + wait_s - WAIT_S
        reading = self._readings[stream]
        probes = [] if reading.gave_up else [asyncio.create_task(self._probe_author(stream))]
        try:
            for timeout_s in (silence_s - wait_s - OVERDUE_S, None):
                if await requests.wait(timeout_s, *probes):
                    break
                self._report(stream, Absence(f"{peer} has not responded for {silence_s:.0f} s"))
        finally:
            await end_tasks(probes)
        if not requests.is_ready:
            reading.gave_up = True
            self._report(stream, Absence(f"a response of {peer} is overdue; requesting it again"))
        return not requests.is_ready

    def _failed(self, stream: str, error: Exception) -> None:
        self.counts["failed"] += 1
        self._report(stream, _reason(error))

    def _report(self, stream: str, why: str, *, is_routine: bool = False) -> None:
        """Set the status error of `stream` to `why`, or clear it if `why` is empty.

        Log `why` unless it `is_routine` or already reported.
        """
        if why and not is_routine and why not in self._errors.values():
            event(
                _LOG,
                logging.WARNING,
                "cannot replicate messages from the publisher",
                author=self.subscription.author.hex(),
                reason=why,
            )
        self._errors.pop(stream, None)
        if why:
            self._errors[stream] = why


async def _until_first_ends(work: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run all of `work` until one part returns or raises, and cancel the others."""
    tasks = [asyncio.create_task(one) for one in work]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await end_tasks(tasks)
        errors = [task.exception() for task in tasks if not task.cancelled()]
    for error in errors:
        if error is not None:
            raise error


async def _store(copy: StreamCopy, made: Step, signatures: Mapping[int, bytes], *, from_author: bool) -> None:
    """Store a response. If cancelled, publish no more of it, but await the confirmations and save the progress."""
    stop = asyncio.Event()
    await finish(copy.store(made, signatures, from_author=from_author, stop=stop), STORE_GRACE_S, stop)


def _is_refusal(error: Exception) -> bool:
    """Return whether the publisher does not serve this site, as is normal at the end of a chain."""
    return (
        isinstance(error, RmbError) and error.code == NotReadable.code and not isinstance(error, DestinationSuspended)
    )


def _reason(error: Exception) -> str:
    """Return an error as one short line."""
    if isinstance(error, _PEER_ERRORS + _TARGET_ERRORS):
        return error_text(error) or "no response"
    return unexpected(error)
