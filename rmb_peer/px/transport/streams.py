"""Streams between members, and to local programs."""

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import NamedTuple, ParamSpec

ALPN = "px-log/1"
HELLO_S = 5.0
UNPROVEN_MAX = 256

P = ParamSpec("P")


class Stream(NamedTuple):
    """A connection with TLS 1.3, on any carrier.

    Attributes:
        write: does nothing when the connection has ended; the reader learns of that.
        close: ends it, and the reader with it.
        certificate: the server's, whose name is proven; empty at the server.
        guest: the other end is a node of the original px; the stream goes one way.
        unsent: returns the number of written bytes that are still buffered in this process.
    """

    reader: asyncio.StreamReader
    write: Callable[[bytes], None]
    close: Callable[[], None]
    carrier: str
    certificate: bytes = b""
    guest: bool = False
    unsent: Callable[[], int] = int


async def pour(reader: asyncio.StreamReader, take: Callable[[bytes], None]) -> None:
    """Give `take` all bytes until the end of the stream, without a copy or a turn of the event loop in between.

    Raises:
        Exception: what the stream or `take` has raised; nothing is taken after that.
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
    """A function that begins `work` in a task, which ends with the context at the latest."""
    tasks: set[asyncio.Task[None]] = set()

    def begin(*args: P.args, **kwargs: P.kwargs) -> None:
        task = asyncio.get_running_loop().create_task(work(*args, **kwargs))
        tasks.add(task)
        task.add_done_callback(tasks.discard)

    try:
        yield begin
    finally:
        for task in tasks:
            task.cancel()
