"""The caller's side of streamed responses (docs/guides/streams.md).

Each stream has its own Redis list, from which a part is popped only when the consumer wants one. Parts that stay on the
list make the gateway pause the service.
"""

import asyncio
import dataclasses
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from typing import Self

from rmb_peer.queues.codec.program_side import UnreadableAnswer, read_answer
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.sdk.calls import Answer, Call, ResponseTracker
from rmb_peer.sdk.errors import BadAnswer, CallError
from rmb_peer.sdk.reply_lists import POP_S_MAX, RECONNECT_S
from rmb_peer.store import exceptions
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX

STREAMS_MAX = 1000
"""Maximum number of open streams per client and event loop.

A stream holds a Redis connection while it waits for a part, and Redis allows 10,000 connections by default.
"""

IDLE_CONNECTIONS_MAX = 64
"""Maximum number of unused Redis connections that a client keeps for its next streams. The value is an estimate."""

IDLE_S = 1.0
"""Seconds between checks for such connections. One that was not used since the previous check is closed."""

OVERDUE_S = 2.0
"""Seconds after the timeout of a BRPOP at which its connection is given up. The value is an estimate."""


class Stream(AsyncIterator[Answer]):
    """The parts of one response, for `async for`. The request is sent when the first part is awaited.

    Leaving the loop cancels the request as soon as nothing refers to this object any more. `async with` or `aclose`
    cancels it at once.
    """

    def __init__(self, begin: Callable[[], AsyncGenerator[Answer, None]]) -> None:
        """Create the stream; `Client.stream` does that. `begin` is called in the event loop that reads it."""
        self._begin = begin  # kept to the end, because it may hold the only reference to the client
        self._closed = False
        self._parts: AsyncGenerator[Answer, None] | None = None
        self._interrupted = False

    async def __anext__(self) -> Answer:
        if self._interrupted:  # the finished generator would look like a complete response
            raise CallError("the stream was cancelled, because a wait for its next part was interrupted", code=499)
        if self._closed:
            raise StopAsyncIteration
        if self._parts is None:
            self._parts = self._begin()
        try:
            return await anext(self._parts)
        except asyncio.CancelledError:
            self._interrupted = True
            raise

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Stop reading, and cancel the request if it has not ended. Safe to call more than once."""
        self._closed = True
        if self._parts is not None:
            await self._parts.aclose()


class PartSequence:
    """A checker that turns the entries of a stream's Redis list into parts or errors. No I/O.

    Attributes:
        count: the number of parts received.
        ended: whether the last part or an error was received.
    """

    def __init__(self, call: Call) -> None:
        self._call = call
        self.count = 0
        self.ended = False

    def read(self, raw: bytes, seconds: float) -> Answer:
        """Return the part in the list's next entry, which arrived `seconds` after the request was sent.

        Raises:
            CallError: the entry is an error, is malformed, or is not the next part.
        """
        tracker = ResponseTracker(self._call)
        try:
            entry = read_answer(raw)
        except UnreadableAnswer as error:
            raise tracker.unreadable(str(error)) from None
        outcome = tracker.heard(
            entry.source, entry.payload, entry.schema, entry.error, seconds, None, entry.traceparent, entry.source_name
        )
        if outcome is None:
            raise tracker.unreadable(f"it is from {entry.source}, which was not called")
        self.ended = not entry.more or isinstance(outcome, CallError)
        if isinstance(outcome, CallError):
            raise outcome
        if (entry.part or 0) != self.count:
            text = f"part {self.count} of the stream was lost between Redis and this client: call again"
            raise BadAnswer(text, twin=outcome.twin, name=tracker.name)
        self.count += 1
        return dataclasses.replace(outcome, more=True) if entry.more else outcome


class PopConnections:
    """A pool of Redis connections for blocking pops. A connection is taken only for the duration of one pop."""

    def __init__(self, address: StoreAddress) -> None:
        self._address = address
        self._idle: list[StoreClient] = []
        self._busy: set[StoreClient] = set()
        self._unused = 0  # how many at the start of `_idle` were not used since the previous check
        self._shrinking: asyncio.Task[None] | None = None
        self._closed = False

    async def pop(self, name: str, timeout_s: float) -> bytes | None:
        """Pop the oldest entry of the list `name`. Return `None` if none arrives within `timeout_s`.

        A failed connection is replaced. An entry that was in transit on it is lost, so entries must be numbered.

        Raises:
            RedisError, OSError: Redis rejects the command, or is still unavailable at the timeout.
            ValueError: the pool is closed.
        """
        ends_s = time.monotonic() + timeout_s
        while not self._closed:
            left_s = ends_s - time.monotonic()
            if left_s <= 0:
                return None
            try:
                popped = await self._pop_once(name, min(left_s, POP_S_MAX))
            except exceptions.away() as error:
                if isinstance(error, exceptions.ResponseError) or time.monotonic() + RECONNECT_S >= ends_s:
                    raise
                await asyncio.sleep(RECONNECT_S)
            else:
                if popped is not None:
                    return popped
        raise ValueError("this client is closed")

    async def close(self) -> None:
        """Close all connections. Waiting pops fail."""
        self._closed = True
        await end_tasks([self._shrinking] if self._shrinking else [])
        idle, self._idle = self._idle, []
        for connection in (*idle, *self._busy):
            await connection.close()

    async def _shrink(self) -> None:
        while self._idle or self._busy:
            self._unused = len(self._idle)
            await asyncio.sleep(IDLE_S)
            while self._unused:
                self._unused -= 1
                await self._idle.pop(0).close()

    async def _pop_once(self, name: str, wait_s: float) -> bytes | None:
        redis = self._idle.pop() if self._idle else StoreClient(self._address, answer_s_max=POP_S_MAX + ANSWER_S_MAX)
        self._unused = min(self._unused, len(self._idle))
        self._busy.add(redis)
        reusable = False  # an interrupted BRPOP still blocks its connection
        try:
            async with asyncio.timeout(wait_s + OVERDUE_S):
                popped = await redis.call(("BRPOP", name, f"{max(wait_s, 0.01):.3f}"))
            reusable = len(self._idle) < IDLE_CONNECTIONS_MAX and not self._closed
        finally:
            self._busy.discard(redis)
            if reusable:
                self._idle.append(redis)
                if self._shrinking is None or self._shrinking.done():
                    self._shrinking = asyncio.create_task(self._shrink())
            else:
                await redis.close()
        return None if popped is None else bytes(popped[1])
