"""Iteration over the parts that a streaming handler yields, with cleanup however the stream ends."""

import asyncio
import contextlib
import queue
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Executor, Future
from contextvars import copy_context
from typing import Protocol

from rmb_peer.queues.codec.program_side import BYTES_SCHEMA
from rmb_peer.runtime.logs import get_logger
from rmb_peer.sdk.django_connections import close_connections
from rmb_peer.sdk.errors import BAD_REQUEST, ServiceError
from rmb_peer.sdk.part_sizes import BulkOutput
from rmb_peer.sdk.payloads import Payload, encode

CLOSE_S_MAX = 5.0
"""Seconds that a generator has for its cleanup after its stream has ended. The value is an estimate."""

_NO_STREAM = (
    "this command responds in parts: use `client.stream` or `rmb-peer call --stream`, with a gateway that supports"
    " streams at both ends"
)
_END = object()
_LOG = get_logger("service")


class PartSink(Protocol):
    """The destination of one response's parts. Its methods raise `ServiceError` if the stream cannot continue."""

    async def open(self) -> None:
        """Begin the stream, before the handler produces its first part."""

    async def send(self, payload: Payload) -> None:
        """Send one part, waiting while the caller is too far behind."""

    async def send_bulk(self, payload: Payload) -> None:
        """Like `send`, but the payload may be cut into several parts."""


async def send_parts(
    parts: AsyncIterator[object], sink: PartSink | None, limit: asyncio.Timeout, timeout_s: float | None
) -> None:
    """Send each item of `parts` to `sink`, then close `parts`.

    Args:
        parts: the handler's iterator.
        sink: the destination; `None` if the caller cannot receive parts.
        limit: the handler's running timeout. It restarts for each part, and is suspended while `sink` waits.
        timeout_s: the time allowed for one part; `None` for no limit.

    Raises:
        ServiceError: there is no `sink`, or the stream cannot continue.
    """
    loop = asyncio.get_running_loop()
    try:
        if sink is None:
            raise ServiceError(BAD_REQUEST, _NO_STREAM)
        await sink.open()
        async for part in parts:
            if limit.expired():  # the handler caught the cancellation
                raise TimeoutError
            limit.reschedule(None)
            send = sink.send_bulk if isinstance(part, BulkOutput) else sink.send
            await send(encode(Payload(part, BYTES_SCHEMA) if isinstance(part, bytes) else part))
            limit.reschedule(None if timeout_s is None else loop.time() + timeout_s)
    finally:
        await _close(parts)


async def _close(parts: AsyncIterator[object]) -> None:
    close = getattr(parts, "aclose", None)
    if close is None:
        return
    try:
        async with asyncio.timeout(CLOSE_S_MAX):
            await close()
    except Exception:  # noqa: BLE001 - must not replace the reason for which the stream ended
        _LOG.exception("the cleanup of a streaming handler failed")


class ThreadedIterator(AsyncIterator[object]):
    """An async view of a blocking iterator.

    All steps and the cleanup run in one thread, because a generator may hold objects that are bound to a thread, such
    as an SQLite connection.
    """

    def __init__(
        self, items: Iterator[object], threads: Executor, ended: Callable[[BaseException | None], None] = lambda _: None
    ) -> None:
        """`ended` is called last in that thread, with the iterator's error; `GeneratorExit` if it was closed early."""
        self._items = items
        self._ended = ended
        self._steps: queue.SimpleQueue[Future[object] | None] = queue.SimpleQueue()
        self._step: Future[object] | None = None
        self.thread = threads.submit(copy_context().run, self._run)

    async def __anext__(self) -> object:
        self._step = Future()
        self._steps.put(self._step)
        item = await asyncio.wrap_future(self._step)
        if item is _END:
            raise StopAsyncIteration
        return item

    async def aclose(self) -> None:
        """Close the iterator. If it is in the middle of a step, it is closed after that step, without waiting."""
        self._steps.put(None)
        if self._step is None or not self._step.running():
            await asyncio.shield(asyncio.wrap_future(self.thread))

    def _run(self) -> None:
        cause: BaseException | None = GeneratorExit()
        with contextlib.ExitStack() as stack:
            stack.callback(close_connections)
            stack.callback(lambda: self._ended(cause))
            if hasattr(self._items, "close"):
                stack.callback(self._items.close)
            while (step := self._steps.get()) is not None:
                if step.set_running_or_notify_cancel():
                    try:
                        item = next(self._items, _END)
                        cause = None if item is _END else cause
                        step.set_result(item)
                    except BaseException as error:  # noqa: BLE001 - raised in the task that waits for the step
                        cause = error
                        step.set_exception(error)
