"""Carries the streams of local services to their callers, with one task per stream."""

import asyncio
import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol
from weakref import WeakValueDictionary

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.cancellation import CANCEL_COMMAND
from rmb_peer.protocol.errors import MessageTooLarge, NotAllowed, PeerError, RmbError
from rmb_peer.protocol.path_estimate import PathEstimate
from rmb_peer.protocol.pb.stream_pb2 import StreamAck, StreamPart
from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.queues.codec.messages import OutgoingResponse
from rmb_peer.queues.lists.dequeue import entry_order
from rmb_peer.queues.records.journal import Journal
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.lru import Lru
from rmb_peer.streaming.core import limits
from rmb_peer.streaming.core.sending import CALLER_CLOSED, Saved, Sending, new_path
from rmb_peer.streaming.store import StreamStore, stream_id
from rmb_peer.streaming.wire import Wire

ENDED_MAX = 10_000
"""Number of ended streams that are remembered, so that the further parts of their services are dropped at once."""

_NOT_REQUESTED = 400, "the service responded in parts, but the request has expired or did not arrive with `stream`"
_NO_ROOM = 502, "the service has run the request, but its response was dropped: too many streams are open at its site"
_DENIED = NotAllowed.code, "the caller is no longer allowed to call this command; the request has run"


class TooManyStreams(PeerError):  # the class name is a counter label
    """Error for a request with `stream` that is rejected before it reaches its service."""

    code = 429


class Outbox(Protocol):
    """Deletes outbox entries."""

    def acknowledge(self, entries: Iterable[str]) -> None:
        """Queue entries for deletion."""
        ...

    async def flush(self) -> None:
        """Write the queued deletions."""
        ...


@dataclass(slots=True, eq=False)
class _Stream:
    id: str
    caller: Address
    uid: str
    core: Sending
    share: int
    command: str = ""
    """Empty if it is unknown: the request has not been looked up yet, or its mark names no command."""
    woken: SingleWaiterEvent = field(default_factory=SingleWaiterEvent)
    unsent_bytes: int = 0
    """The size of the frames that no relay has accepted yet."""


class ServiceSide:
    """The open streams of local services."""

    def __init__(
        self,
        wire: Wire,
        store: StreamStore,
        outbox: Outbox,
        tasks: asyncio.TaskGroup,
        journal: Journal,
        share: ShareOf = share_of,
    ) -> None:
        self._share = share
        self._wire = wire
        self._store = store
        self._outbox = outbox
        self._tasks = tasks
        self._journal = journal
        self._open: dict[tuple[Address, str], _Stream] = {}
        self._by_share: Counter[int] = Counter()
        self._paths: WeakValueDictionary[int, PathEstimate] = WeakValueDictionary()
        """By twin, while it has a stream."""
        self._callers: dict[tuple[int, str], set[Address]] = {}
        """The keys of `_open`, by twin and uid."""
        self._ended: Lru[str, bool] = Lru(ENDED_MAX)
        """By stream id: whether its caller closed it before the last part."""
        self._ended_uids: Lru[int, bool] = Lru(ENDED_MAX)
        """The hashes of the uids in `_ended`. They spare all other responses the computation of a stream id."""

    def __len__(self) -> int:
        return len(self._open)

    async def resume(self) -> None:
        """Reopen the streams of an earlier run. This must finish before the outbox is read."""
        streams = await self._store.sent()
        commands = await self._store.commands({stream_id(caller, uid) for caller, uid, _ in streams})
        for caller, uid, saved in streams:
            stream = self._start(caller, uid, saved, self._carry)
            stream.command = commands.get(stream.id, "")

    def review(self) -> None:
        """Make each stream check whether its caller is still permitted."""
        for stream in self._open.values():
            stream.woken.set()

    def wake(self, twin: int) -> None:
        """Make the streams to a twin check whether it is deleted or suspended."""
        for stream in self._open.values():
            if stream.caller.twin == twin:
                stream.woken.set()

    async def rejection(self, caller: Address, uid: str) -> TooManyStreams | None:
        """Return the error for a request with `stream` if too many streams are open.

        A copy of a request that was delivered gets none, because that request may run.
        """
        if (whose := self._crowded(caller.twin, 1)) is None or await self._store.was_requested(stream_id(caller, uid)):
            return None
        return TooManyStreams(f"{whose} has reached its limit of open streams, so the request was not run")

    def is_open(self, twin: int, uid: str) -> bool:
        """Return whether a session of `twin` has an open stream for its request `uid`."""
        return (twin, uid) in self._callers

    def owns(self, response: OutgoingResponse) -> bool:
        """Return whether a service's response is a part of a stream. A single, complete response is not."""
        if response.more or (response.part and response.is_marked):  # a lone `part` was always ignored
            return response.destination.twin != 0
        if self._open and (response.destination, response.uid) in self._open:
            return True
        return bool(self._ended_uids.get(hash(response.uid))) and self._has_ended(response.destination, response.uid)

    def add(self, entry: str, response: OutgoingResponse) -> None:
        """Take over the outbox `entry` of a response that `owns` accepts."""
        stream = self._open.get((response.destination, response.uid))
        if stream is None:
            if self._has_ended(response.destination, response.uid):
                self._wire.counts["part after the end"] += 1
                self._outbox.acknowledge((entry,))
                return
            crowded = self._crowded(response.destination.twin, limits.QUEUED_FACTOR)
            work = self._begin if crowded is None else partial(self._reject, error=_NO_ROOM)
            stream = self._start(response.destination, response.uid, Saved(), work)
        part = StreamPart(
            payload=response.payload, schema=response.schema, traceparent=response.traceparent, more=response.more
        )
        if response.error is not None:
            part.error.code = response.error[0]
            part.error.text = response.error[1][: limits.TEXT_CHARS_MAX]
        stream.core.add(entry, entry_order(entry.encode()), part, response.part)
        stream.woken.set()

    def on_ack(self, caller: Address, uid: str, ack: StreamAck) -> None:
        """Apply an acknowledgement. Only the stream's own caller can match it."""
        if (stream := self._open.get((caller, uid))) is not None:
            before = stream.core.retransmitted
            stream.core.on_ack(ack, time.monotonic())
            self._wire.counts["part resent"] += stream.core.retransmitted - before
            stream.woken.set()

    def end(self, caller: Address, uid: str, code: int, text: str) -> bool:
        """End a stream with an error for both its service and its caller; return whether it was open.

        A stream that its caller has closed early counts too, because that notice can overtake a cancellation.
        """
        if (stream := self._open.get((caller, uid))) is None:
            return bool(self._ended.get(stream_id(caller, uid)))
        stream.core.abort(code, text)
        stream.woken.set()
        return True

    def _has_ended(self, caller: Address, uid: str) -> bool:
        return self._ended.get(stream_id(caller, uid)) is not None

    def _start(self, caller: Address, uid: str, saved: Saved, work: Callable[[_Stream], Awaitable[None]]) -> _Stream:
        path = self._paths.setdefault(caller.twin, new_path())
        core = Sending(saved, 1 + secrets.randbits(62), time.monotonic(), path)
        stream = self._open[caller, uid] = _Stream(stream_id(caller, uid), caller, uid, core, self._share(caller.twin))
        self._by_share[stream.share] += 1
        self._callers.setdefault((caller.twin, uid), set()).add(caller)
        self._tasks.create_task(self._run(stream, work))
        return stream

    def _crowded(self, twin: int, factor: int) -> str | None:
        """Return who has reached `factor` times its limit of open streams, if anybody has."""
        if self._by_share[self._share(twin)] >= factor * limits.TWIN_STREAMS_MAX:
            return f"twin {twin}" if self._share(twin) == twin else f"the network of twin {twin}"
        return "this gateway" if len(self) >= factor * limits.STREAMS_MAX else None

    async def _run(self, stream: _Stream, work: Callable[[_Stream], Awaitable[None]]) -> None:
        await work(stream)
        del self._open[stream.caller, stream.uid]
        if others := self._callers.pop((stream.caller.twin, stream.uid)) - {stream.caller}:
            self._callers[stream.caller.twin, stream.uid] = others
        self._by_share -= Counter({stream.share: 1})
        self._ended.put(stream.id, stream.core.credit.error == CALLER_CLOSED)
        self._ended_uids.put(hash(stream.uid), True)
        self._note_end(stream)
        # The entries go first: without the state, a later run would number them from 0.
        self._outbox.acknowledge(stream.core.take_finished_entries())
        await self._outbox.flush()
        await self._store.forget_sent(stream.id, stream.core.credit)

    async def _begin(self, stream: _Stream) -> None:
        if (command := await self._store.requested_command(stream.id)) is not None:
            stream.command = command
            self._journal.note(stream.uid, "streaming", twin=stream.caller.twin)
            await self._carry(stream)
        else:
            await self._reject(stream, _NOT_REQUESTED)

    async def _reject(self, stream: _Stream, error: tuple[int, str]) -> None:
        stream.core.close(*error)
        self._wire.send_error(stream.caller, stream.uid, *error)

    async def _carry(self, stream: _Stream) -> None:
        core = stream.core
        saved = None
        save_at_s = 0.0
        while not core.ended:
            if error := self._wire.gate.why_unreachable(stream.caller.twin):
                core.close(*error)
            # A twin that may call anything may also cancel.
            if not self._wire.gate.policy.may_continue(stream.caller.twin, stream.command or CANCEL_COMMAND):
                core.abort(*_DENIED)
            window_bytes = min(
                limits.window_bytes(limits.TWIN_BYTES, self._by_share[stream.share]),
                limits.window_bytes(limits.TOTAL_BYTES, len(self)),
            )
            core.grant(window_bytes)
            entries = core.take_finished_entries()
            if core.saved != saved or time.monotonic() >= save_at_s:
                saved = core.saved
                save_at_s = time.monotonic() + limits.KEEPALIVE_S
                await self._store.save_sent(stream.id, stream.caller, stream.uid, saved, command=stream.command)
            if entries:
                self._outbox.acknowledge(entries)
            room_bytes = core.room_bytes(self._by_share[stream.share])
            for frame in core.frames(time.monotonic(), min(room_bytes, window_bytes - stream.unsent_bytes)):
                data = frame.SerializeToString()
                stream.unsent_bytes += len(data)
                self._wire.send(stream.caller, stream.uid, data, partial(_sent, stream, len(data)))
            if not core.ended:
                await is_set_within(stream.woken, min(core.wake_at_s, save_at_s) - time.monotonic())
                stream.woken.clear()

    def _note_end(self, stream: _Stream) -> None:
        error = stream.core.credit.error
        (parts, size_bytes, _, _) = stream.core.acknowledged
        facts = {"twin": stream.caller.twin, "parts": parts, "bytes": size_bytes}
        self._wire.counts["part sent"] += parts
        if error is None:
            self._wire.counts["sent completely"] += 1
            self._journal.note(stream.uid, "reply-taken", **facts)
        elif error[0] == CALLER_CLOSED[0]:
            self._wire.counts["closed by the caller"] += 1
            self._journal.note(stream.uid, "cancelled", code=error[0], text=error[1], **facts)
        else:
            self._wire.counts["denied" if error == _DENIED else "failed at the service"] += 1
            self._journal.note(stream.uid, "not-sent", code=error[0], why=error[1], **facts)


def _sent(stream: _Stream, size_bytes: int, error: RmbError | None) -> None:
    """Account for a frame that has left. If it failed for another reason than its size, a probe finds the gap."""
    stream.unsent_bytes -= size_bytes
    if error is not None and error.code == MessageTooLarge.code:
        stream.core.abort(error.code, f"the service's part was too large: {error}")
    stream.woken.set()
