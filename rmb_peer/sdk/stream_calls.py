"""The streamed calls of a `Client` in one event loop: sends requests, pops parts, and cancels abandoned streams."""

import asyncio
import math
import time
import uuid
from collections.abc import AsyncGenerator
from dataclasses import dataclass

from rmb_peer.queues import keys
from rmb_peer.queues.codec.cancel_messages import cancel_json
from rmb_peer.queues.keys import CLIENT_LIST_PREFIX
from rmb_peer.sdk.calls import Answer, Call, ResponseTracker, request_entry
from rmb_peer.sdk.durable import NOT_SUPPORTED
from rmb_peer.sdk.errors import CallError, GatewayError, NoAnswer, StoreUnavailable
from rmb_peer.sdk.last_seen import TimeoutExplainer
from rmb_peer.sdk.other_gateway import CHECK_S, NO_NAMES, OtherGatewayCheck
from rmb_peer.sdk.pushing import MAY_BE_SENT, GatewayClock, push
from rmb_peer.sdk.reply_lists import LATE_S, TAKE_BACK_S_MAX
from rmb_peer.sdk.streams import STREAMS_MAX, PartSequence, PopConnections
from rmb_peer.sdk.tracing import begin_call
from rmb_peer.store import exceptions
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import LARGE_BYTES
from rmb_peer.store.errors import reason_of
from rmb_peer.store.url import public_url


@dataclass(slots=True)
class _Open:
    """A stream whose request may have been pushed, and whose last part has not been read."""

    reference: str
    reply_list: str
    entry: bytes
    timeout_s: float
    sequence: PartSequence


class StreamCalls:
    """The open streams of one client in one event loop."""

    def __init__(
        self,
        url: str,
        address: StoreAddress,
        redis: StoreClient,
        timeouts: TimeoutExplainer,
        *,
        take_back_s: float = TAKE_BACK_S_MAX,
        clock: GatewayClock | None = None,
    ) -> None:
        """Create an empty set. `redis` is the client's connection for commands that do not block."""
        self._url = url
        self._take_back_s = take_back_s
        self._redis = redis
        self._clock = clock or GatewayClock()
        self._timeouts = timeouts
        self._other_gateway = OtherGatewayCheck(redis)
        self._pops = PopConnections(address)
        self._open: dict[str, _Open] = {}

    async def parts(self, call: Call, timeout_s: float) -> AsyncGenerator[Answer, None]:
        """Send `call` as a request for a stream, and yield its parts. Errors are as in `Client.stream`."""
        if len(self._open) >= STREAMS_MAX:
            raise ValueError(f"more than {STREAMS_MAX} streams at the same time")
        reference = uuid.uuid4().hex
        began_s = time.monotonic()
        span = begin_call(call)
        reply_list = CLIENT_LIST_PREFIX + reference
        sequence = PartSequence(call)
        stream = self._open[reference] = _Open(reference, reply_list, b"", timeout_s, sequence)

        def entries_at(now_s: int, _waited_s: float) -> list[bytes]:
            stream.entry = request_entry(
                call, reference, reply_list, timeout_s, span.traceparent, stream=True, now_s=now_s
            )
            return [stream.entry]

        try:
            waited_s = await push(self._redis, self._url, self._clock, entries_at, timeout_s)
            while not sequence.ended:
                raw = await self._pop(stream, call.twins[0], 0.0 if sequence.count else waited_s)
                if raw is None:
                    raise await self._overdue(stream, call, began_s)
                part = sequence.read(raw, time.monotonic() - began_s)
                if sequence.ended:
                    self._open.pop(reference, None)
                    span.end()
                if part.more or part.payload:
                    yield part
        except exceptions.away() as error:
            raise StoreUnavailable(public_url(self._url), reason_of(error), outcome=MAY_BE_SENT) from None
        except CallError as error:
            span.failed(error.code, error.text)
            raise
        finally:
            span.end()
            await self._end(stream)

    async def close(self) -> None:
        """Cancel all open streams, and close the connections that they read from."""
        await asyncio.gather(self._pops.close(), *map(self._end, list(self._open.values())))

    async def _pop(self, stream: _Open, site: int | str, waited_s: float) -> bytes | None:
        """Pop the next entry, or `None` at the timeout. Raise `GatewayError` if the gateway cannot use `site`."""
        ends_s = time.monotonic() + stream.timeout_s - waited_s
        check = self._other_gateway
        with exceptions.suppress_away():  # the last pop reports a lasting failure
            while isinstance(site, str) and not stream.sequence.count and check.is_needed:
                if ends_s - time.monotonic() <= 2 * CHECK_S:
                    break
                if (raw := await self._pops.pop(stream.reply_list, CHECK_S)) is not None:
                    return raw
                if await check.has_taken_all():
                    raise GatewayError(NO_NAMES, code=NOT_SUPPORTED, name=site)
        return await self._pops.pop(stream.reply_list, ends_s - time.monotonic())

    async def _overdue(self, stream: _Open, call: Call, began_s: float) -> NoAnswer:
        """End a stream whose next part did not arrive in time, and return the error for the caller."""
        tracker = ResponseTracker(call)
        count = stream.sequence.count
        taken = await self._end(stream)
        (error,) = tracker.overdue(stream.timeout_s, taken)
        if count:
            text = f"no further part within {stream.timeout_s:g} s, after {count} received"
            return NoAnswer(text, twin=error.twin, name=error.name)
        if taken:
            await self._timeouts.explain({stream.reference: [error]}, began_s)
        return error

    async def _end(self, stream: _Open) -> bool:
        """Forget a stream, and cancel it if it has not ended. Return `False` if no gateway had dequeued its request.

        If Redis is unavailable, the gateway ends the stream later, because nothing reads it.
        """
        try:
            if stream.entry and stream.reference in self._open and not stream.sequence.ended:
                with exceptions.suppress_away():
                    async with asyncio.timeout(self._take_back_s):
                        return await self._cancel(stream)
            return True
        finally:
            self._open.pop(stream.reference, None)  # only now: `close` must not overtake the commands above

    async def _cancel(self, stream: _Open) -> bool:
        removal = ("LREM", keys.LOCAL_REQUESTS, -1, stream.entry)
        if not stream.sequence.count and await self._redis.call(removal, len(stream.entry) >= LARGE_BYTES):
            return False
        gone = ("SET", stream.reply_list, keys.CALLER_GONE, "EX", math.ceil(stream.timeout_s) + LATE_S)
        cancel = ("LPUSH", keys.CANCELLATIONS, cancel_json(reference=stream.reference, reply_list=stream.reply_list))
        await self._redis.call_many([gone, cancel])
        return True
