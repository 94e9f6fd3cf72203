"""Pushes the parts of streams to the reply lists of local callers, with one task per stream."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.stream_pb2 import StreamFrame, StreamPart
from rmb_peer.protocol.trace_context import traceparent_of
from rmb_peer.queues.base import DamagedRecord, PendingRequest
from rmb_peer.queues.codec.destinations import addressed
from rmb_peer.queues.codec.messages import incoming_response, local_error
from rmb_peer.queues.codec.plain_json import with_json, with_large_json
from rmb_peer.queues.records.journal import Journal
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.lru import Lru
from rmb_peer.streaming.core import limits
from rmb_peer.streaming.core.receiving import Batch, Receiving, closed_frame
from rmb_peer.streaming.store import NotPushed, StreamStore
from rmb_peer.streaming.wire import Wire

GRACE_S = 2
"""Seconds that a stream's deadline lies beyond its `exp`. They cover rounding and the interval between checks."""

ENDED_MAX = 4096
"""Number of ended streams that are remembered, so that their late frames need no lookup."""

_READER_GONE = 408, "the stream was ended and its unread parts were deleted, because no part was popped for too long"
_POSITION_LOST = 502, "the stream was ended because the local Redis has lost some of its parts"
_NOT_READ = {
    NotPushed.CALLER_GONE: (499, "the caller has gone"),
    NotPushed.NOT_A_LIST: (400, "`ret` names a Redis key that is not a list"),
}

Recall = Callable[[Sequence[str]], Awaitable[list[PendingRequest | DamagedRecord | None]]]


@dataclass(slots=True, eq=False)
class _Stream:
    source: Address
    uid: str
    core: Receiving
    woken: SingleWaiterEvent = field(default_factory=SingleWaiterEvent)
    unverified: list[tuple[Arrival, StreamFrame | None]] | None = field(default_factory=list)
    """The frames that arrived before the request was looked up. The endpoint limits them until they are settled."""


class CallerSide:
    """The open streams of local callers."""

    def __init__(
        self,
        wire: Wire,
        store: StreamStore,
        recall: Recall,
        name_of: Callable[[int], str | None],
        tasks: asyncio.TaskGroup,
        journal: Journal,
    ) -> None:
        self._wire = wire
        self._store = store
        self._recall = recall
        self._name_of = name_of
        self._tasks = tasks
        self._journal = journal
        self._open: dict[tuple[int, str], _Stream] = {}
        self._ended: Lru[tuple[int, str], int] = Lru(ENDED_MAX)

    def __len__(self) -> int:
        return len(self._open)

    async def resume(self) -> None:
        """Reopen the streams of an earlier run. This must finish before messages are received."""
        positions = await self._store.received()
        for (uid, position), request in zip(positions.items(), await self._recall(list(positions)), strict=True):
            if isinstance(request, PendingRequest) and request.destinations:
                self._start(Address(request.destinations[0], None), uid, *position)
            else:
                self._tasks.create_task(self._store.forget_received(uid))  # a full disk must not stop the start

    def is_open(self, twin: int, uid: str) -> bool:
        """Return whether the request `uid` has an open stream from `twin`."""
        stream = self._open.get((twin, uid))
        return stream is not None and stream.unverified is None

    def on_frame(self, arrival: Arrival, uid: str, frame: StreamFrame | None = None) -> None:
        """Handle parts or an abort, and settle `arrival`. Without `frame`, it is parsed once its request is found.

        It need not wait for Redis, because the other gateway keeps the parts until this one acknowledges them.
        """
        key = arrival.source.twin, uid
        if (stored := self._ended.get(key)) is not None:
            self._wire.send_ack(arrival.source, uid, closed_frame(stored))
            arrival.settle()
            return
        stream = self._open.get(key) or self._start(arrival.source, uid, 0, 0)
        if stream.unverified is None:
            self._apply(stream, arrival, frame)
            arrival.settle()
        else:
            stream.unverified.append((arrival, frame))

    def _apply(self, stream: _Stream, arrival: Arrival, frame: StreamFrame | None) -> None:
        if (frame := frame or self._wire.parse(arrival.payload, "parts", "abort")) is None:
            return
        if frame.HasField("abort"):
            stream.core.fail(frame.abort.code, frame.abort.text)
        else:
            stream.core.on_parts(frame.parts)
        stream.woken.set()

    def interrupt(self, twin: int, uid: str, error: tuple[int, str] | None) -> bool:
        """Return whether a stream is open, and if so end it with `error` unless that is `None`."""
        stream = self._open.get((twin, uid))
        if stream is not None and error is not None:
            if stream.unverified:  # the caller has matched this request to `twin`, and the parts precede the error
                self._release_unverified(stream, is_requested=True)
            stream.core.fail(*error)
            stream.woken.set()
        return stream is not None

    def wake(self, twin: int) -> None:
        """Make the streams from a twin check whether it is deleted or suspended."""
        for stream in self._open.values():
            if stream.source.twin == twin:
                stream.woken.set()

    def _start(self, source: Address, uid: str, stored: int, stored_bytes: int) -> _Stream:
        stream = _Stream(source, uid, Receiving(stored, stored_bytes, time.monotonic()))
        self._open[source.twin, uid] = stream
        self._tasks.create_task(self._run(stream))
        return stream

    async def _run(self, stream: _Stream) -> None:
        (request,) = await self._recall([stream.uid])
        twin = stream.source.twin
        if not (isinstance(request, PendingRequest) and request.stream and request.destinations == (twin,)):
            request = None
        self._release_unverified(stream, is_requested=request is not None)
        if request is not None:
            self._journal.note(stream.uid, "streaming", source=str(stream.source), list=request.reply_to)
            await self._deliver(stream, request)
            self._ended.put((twin, stream.uid), stream.core.stored)
        del self._open[twin, stream.uid]
        self._wire.send_ack(stream.source, stream.uid, closed_frame(stream.core.stored))

    def _release_unverified(self, stream: _Stream, *, is_requested: bool) -> None:
        arrivals = stream.unverified or []
        stream.unverified = None
        for arrival, frame in arrivals:
            if is_requested:
                self._apply(stream, arrival, frame)
            else:
                self._wire.counts["frame of no stream"] += 1
            arrival.settle()

    async def _deliver(self, stream: _Stream, request: PendingRequest) -> None:
        while await self._step(stream, request):
            window_bytes = limits.window_bytes(limits.TOTAL_BYTES, len(self))
            if (ack := stream.core.ack(time.monotonic(), request.ttl_s, window_bytes)) is not None:
                self._wire.send_ack(stream.source, stream.uid, ack)
            await is_set_within(stream.woken, stream.core.poll_after_s(time.monotonic()))
            stream.woken.clear()

    async def _step(self, stream: _Stream, request: PendingRequest) -> bool:
        """Push the accepted parts, if any, and measure the reply list. Return whether the stream is still open."""
        if error := self._wire.gate.why_unreachable(stream.source.twin):
            stream.core.fail(*error)
        core = stream.core
        batch = stream.core.take()
        values = [
            await self._json(stream, request, number, part) for number, part in enumerate(batch.parts, batch.first)
        ]
        deadline_s = int(time.time()) + request.ttl_s + GRACE_S
        length = await self._store.push(request, batch, values, deadline_s, "last" if batch.is_last else "more")
        if length == NotPushed.POSITION_LOST:
            await self._discard(stream, request, batch, _POSITION_LOST)
        elif length == NotPushed.REQUEST_ENDED:  # by a timeout or a cancellation, which the journal already has
            self._wire.counts["ended at the caller"] += 1
        elif length < 0:
            self._note_end(stream, request, batch, _NOT_READ[NotPushed(length)])
        else:
            core.on_stored(batch, length, time.monotonic())
            self._wire.counts["part received"] += len(values)
            if batch.is_last:
                self._note_end(stream, request, batch, _error_of(batch.parts[-1]))
            elif core.reader_is_gone(time.monotonic(), request.ttl_s):
                await self._discard(stream, request, batch, _READER_GONE)
            else:
                return True
        return False

    async def _discard(self, stream: _Stream, request: PendingRequest, batch: Batch, error: tuple[int, str]) -> None:
        await self._store.push(
            request, batch, [addressed(local_error(request.reference, *error), request)], 0, "replace"
        )
        self._note_end(stream, request, batch, error)

    async def _json(self, stream: _Stream, request: PendingRequest, number: int, part: StreamPart) -> bytes:
        error = _error_of(part)
        payload = b"" if error else part.payload
        value = incoming_response(
            reference=request.reference,
            payload=payload,
            source=str(stream.source),
            schema=part.schema if part.HasField("schema") else None,
            timestamp_s=int(time.time()),
            error=error,
            traceparent=traceparent_of(part.traceparent),
            source_name=self._name_of(stream.source.twin),
            part=number,
            more=part.more,
        )
        value = addressed(value, request)
        if error or not request.wants_json:
            return value
        return await with_large_json(with_json(value, payload), payload, self._store.accepts_value)

    def _note_end(self, stream: _Stream, request: PendingRequest, batch: Batch, error: tuple[int, str] | None) -> None:
        facts = {"source": str(stream.source), "list": request.reply_to, "parts": stream.core.stored}
        self._wire.counts["ended at the caller" if error else "received completely"] += 1
        if error is None:
            self._journal.note(stream.uid, "answered", bytes=batch.total_bytes, **facts)
        else:
            self._journal.note(stream.uid, "answered-error", code=error[0], text=error[1], **facts)


def _error_of(part: StreamPart) -> tuple[int, str] | None:
    return (part.error.code, part.error.text) if part.HasField("error") else None
