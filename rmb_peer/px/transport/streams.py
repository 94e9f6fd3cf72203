"""The `Stream` type, a byte stream over either QUIC or TCP, and asyncio helpers for reading and serving connections."""

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import NamedTuple, ParamSpec

from rmb_peer.runtime.concurrency.tasks import TaskSet

ALPN = "px-log/1"
HELLO_S = 5.0
UNPROVEN_MAX = 256

P = ParamSpec("P")


class Stream(NamedTuple):
    """A TLS 1.3 byte stream over QUIC or TCP.

    Attributes:
        write: sends bytes; does nothing after the connection has ended, which only `reader` reports.
        close: closes the connection and ends `reader`.
        carrier: the transport, `quic` or `tcp`.
        certificate: the server's verified certificate; empty on the server side.
        guest: the peer is a node of the older px implementation, and the stream is unidirectional.
        unsent: returns the number of written bytes that are still buffered in this process.
        is_throttled: returns whether QUIC's congestion control holds back much data after packet loss.
    """

    reader: asyncio.StreamReader
    write: Callable[[bytes], None]
    close: Callable[[], None]
    carrier: str
    certificate: bytes = b""
    guest: bool = False
    unsent: Callable[[], int] = int
    is_throttled: Callable[[], bool] = bool


async def pour(reader: asyncio.StreamReader, take: Callable[[bytes], None]) -> None:
    """Call `take` with all received bytes until EOF, without copying them or waiting for an event loop iteration.

    Raises:
        Exception: any error from the stream or from `take`, after which `take` is not called again.
    """
    pouring = True

    def feed(data: bytes) -> None:
        if pouring and data and reader.exception() is None:
            try:
                take(data)
            except Exception as error:  # noqa: BLE001 - raised below
                reader.set_exception(error)

    try:
        feed(await reader.read(sys.maxsize))
        reader.feed_data = feed  # type: ignore[method-assign,assignment]
        await reader.read(1)
    finally:
        pouring = False


@contextmanager
def a_task_each(work: Callable[P, Coroutine[None, None, None]]) -> Iterator[Callable[P, None]]:
    """Yield a function that runs `work` in a new task. Tasks still running are cancelled when the context exits."""
    tasks: TaskSet[asyncio.Task[None]] = TaskSet()

    def begin(*args: P.args, **kwargs: P.kwargs) -> None:
        tasks.keep(asyncio.get_running_loop().create_task(work(*args, **kwargs)))

    try:
        yield begin
    finally:
        for task in tasks:
            task.cancel()
