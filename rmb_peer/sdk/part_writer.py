"""The service's side of streamed responses: pushes parts under the request's lease, as far as the credit allows."""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine
from typing import Any

from rmb_peer.protocol.credit import CREDIT_SILENCE_S, PART_BYTES_MAX
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.codec.program_side import Request as Entry
from rmb_peer.queues.codec.program_side import answer_json
from rmb_peer.queues.codec.stream_credit import read_credit
from rmb_peer.queues.scripts import lua
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.sdk.errors import FAILED, STOPPED, TOOK_TOO_LONG, ServiceError
from rmb_peer.sdk.handling import HandlerResult
from rmb_peer.sdk.part_sizes import part_bytes
from rmb_peer.sdk.payloads import Payload
from rmb_peer.sdk.reconnect import RedisRetryBackoff
from rmb_peer.sdk.stream_handlers import CLOSE_S_MAX
from rmb_peer.sdk.streams import PopConnections
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import LARGE_BYTES
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import AWAY
from rmb_peer.store.script import KeyedScript

STOP_GRACE_S = 10.0
"""Seconds that a stream may continue after its service was told to stop. Without a limit, it might never end."""

_TOO_LARGE = 413
_PUSH = KeyedScript(lua("push_part.lua"))
_LOG = get_logger("serve")


class StreamConnections:
    """The Redis connections that the streams of one service share. They are opened on first use."""

    def __init__(self, url: str, address: StoreAddress, pushes: StoreClient | None = None) -> None:
        self.url = url
        self.pushes = pushes or StoreClient(address)
        self.pops = PopConnections(address)

    async def close(self) -> None:
        """Close the connections."""
        await self.pops.close()
        await self.pushes.close()


class PartWriter:
    """The `PartSink` for one request. It interrupts the handler when the stream cannot continue.

    Attributes:
        count: the number of parts pushed, which is also the number of the next one.
    """

    def __init__(
        self,
        redis: StreamConnections,
        entry: Entry,
        lease_list: str,
        stopping: asyncio.Event,
        unix_time: Callable[[], float],
    ) -> None:
        """Prepare the stream of the request `entry`, which is held in `lease_list`.

        `stopping` is set when the service begins to stop.
        """
        self.count = 0
        self._redis = redis
        self._entry = entry
        self._lease_list = lease_list
        self._stopping = stopping
        self._unix_time = unix_time
        self._bytes = 0
        self._bulk_start: tuple[int, float] | None = None
        """`count` and the time at the first piece of bulk output."""
        self._credit = entry.credit
        self._credit_changed = asyncio.Event()
        self._ended = asyncio.Event()
        self._error: tuple[int, str] | None = None
        self._watchers: list[asyncio.Task[None]] = []

    async def run(self, handling: Coroutine[Any, Any, HandlerResult]) -> HandlerResult | None:
        """Await the handler and return its result, or the error that interrupted it.

        Return `None` if nothing more must be pushed: the gateway has ended the stream, or the lease was lost.
        """
        handler = asyncio.create_task(handling)
        handler.add_done_callback(lambda _: self._ended.set())
        try:
            await self._ended.wait()
            if handler.done():
                return handler.result()
            return None if self._error is None else HandlerResult(Payload(b""), self._error)
        finally:
            try:
                await _cancel_once(handler)
            finally:
                await end_tasks([handler, *self._watchers])

    async def open(self) -> None:
        """Start to read credits. That continues while the handler is silent, because a credit may end the stream."""
        self._watchers = [asyncio.create_task(self._read_credits()), asyncio.create_task(self._end_after_stop())]

    async def send(self, payload: Payload) -> None:
        """Wait for credit, then push one part. Retry while Redis is unavailable; the gateway drops a repeated part.

        Raises:
            ServiceError: the part is too large.
        """
        size = len(payload.data)
        if size > PART_BYTES_MAX:
            raise ServiceError(_TOO_LARGE, f"a part of {size} bytes is too large: the limit is {PART_BYTES_MAX}")
        await self._wait_for_credit()
        return_to = self._entry.return_to
        now_s = int(self._unix_time())
        part = answer_json(
            return_to, payload=payload.data, schema=payload.schema, now_s=now_s, more=True, part=self.count
        )
        if not await self._push(part):
            self._end(None, "the lease was lost")
            await asyncio.Event().wait()  # `run` now cancels the handler
        self.count += 1
        self._bytes += size

    async def send_bulk(self, payload: Payload) -> None:
        """Push a piece of bulk output as one part, or as several if the link may be slow."""
        self._bulk_start = self._bulk_start or (self.count, time.monotonic())
        earlier_parts, start_s = self._bulk_start
        rest = payload.data
        while rest:
            await self._wait_for_credit()
            size_bytes = part_bytes(self._entry.credit, self._credit, time.monotonic() - start_s, earlier_parts)
            await self.send(Payload(rest[:size_bytes], payload.schema))
            rest = rest[size_bytes:]

    async def _wait_for_credit(self) -> None:
        while not self._credit.allows(self.count, self._bytes):
            self._credit_changed.clear()
            await self._credit_changed.wait()

    async def _push(self, part: bytes) -> bool:
        names = (self._lease_list, self._entry.return_to.reply_list)
        backoff = RedisRetryBackoff(self._redis.url)
        while not self._ended.is_set():
            try:
                pushed = await self._redis.pushes.run_packed(
                    _PUSH.packed(names, (part,), len(part) >= LARGE_BYTES), _PUSH.load
                )
            except AWAY as error:
                await backoff.pause(error, self._ended)
            else:
                backoff.done()
                return bool(pushed)
        return False

    async def _read_credits(self) -> None:
        name = self._entry.credit_list
        silence_s = self._entry.expiration_s + CREDIT_SILENCE_S
        try:
            while name is not None and (raw := await self._redis.pops.pop(name, silence_s)) is not None:
                self._credit = read_credit(raw)
                if self._credit.error is not None:
                    self._end(None, self._credit.error[1])
                    return
                self._credit_changed.set()
        except (*AWAY, BadRequest) as error:
            self._fail(FAILED, f"the service cannot read the stream's credit: {reason_of(error)}")
        else:
            self._fail(TOOK_TOO_LONG, f"the service got no credit from its gateway for {silence_s} s")

    async def _end_after_stop(self) -> None:
        await self._stopping.wait()
        await asyncio.sleep(STOP_GRACE_S)
        self._fail(STOPPED, "the service was stopped")

    def _fail(self, code: int, text: str) -> None:
        self._end((code, text), text)

    def _end(self, error: tuple[int, str] | None, reason: str) -> None:
        """End the stream early, with an `error` for the caller unless the gateway or another worker sends one."""
        if self._ended.is_set():
            return
        self._ended.set()
        self._error = error
        level = logging.INFO if error is None else logging.WARNING
        event(_LOG, level, "stream ended early", uid=self._entry.return_to.reference, parts=self.count, reason=reason)


async def _cancel_once(handler: "asyncio.Task[HandlerResult]") -> None:
    """Cancel a running handler and wait for its cleanup, for at most `CLOSE_S_MAX`.

    A cancellation of this task is delayed until then. A cancelled stream is noticed twice, by its credit and by its
    lease, and the second notice must not interrupt the cleanup.
    """
    if not handler.cancel():
        return
    ends_s = time.monotonic() + CLOSE_S_MAX
    cancelled = None
    while not handler.done() and (left_s := ends_s - time.monotonic()) > 0:
        try:
            await asyncio.wait([handler], timeout=left_s)
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled
