"""Copies bytes between a connection and a TCP socket or the standard streams, including half-close and reset."""

import asyncio
import fcntl
import os
import queue
import select
import socket
import stat
import struct
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Protocol, TypeVar

from rmb_peer.connections.connection import LOCAL_RESET, Connection, Reset
from rmb_peer.connections.core.limits import PART_BYTES_MIN, UNSENT_BYTES
from rmb_peer.protocol.errors import NotAllowed
from rmb_peer.runtime.concurrency.tasks import end_tasks

PROTOCOL = "tcp"
"""The protocol that an opening names if both ends of the connection are pipes."""

LAST_BYTES_S = 5.0
"""Seconds for which the bytes that preceded a reset are still delivered, such as a server's error message."""

T = TypeVar("T")


class Pipe(Protocol):
    """The local side of a connection. Its methods raise `OSError` if it fails."""

    async def read(self, bytes_max: int) -> bytes:
        """Return the next bytes; empty at the end."""
        ...

    async def write(self, data: bytes) -> None:
        """Write all bytes."""
        ...

    def write_end(self) -> None:
        """Half-close."""
        ...


def reset_on_close(tcp: socket.socket, *, is_on: bool = True) -> socket.socket:
    """Make a socket, and those that it accepts, send a reset when they are closed. Return the socket."""
    tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_on, 0))
    return tcp


class TcpPipe:
    """A TCP socket that its peer sees reset unless it was given the whole stream, also if this process is killed."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._loop = asyncio.get_running_loop()
        connected.setblocking(False)
        with suppress(OSError):  # some systems reject this once the peer has reset, which `read` then reports
            reset_on_close(connected)
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            if hasattr(socket, "TCP_NOTSENT_LOWAT"):
                connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES)
        self._wrote_end = False

    async def read(self, bytes_max: int) -> bytes:
        try:
            data = self._socket.recv(bytes_max)  # uvloop would first wait for the next step of the loop
        except BlockingIOError:
            data = None
        if data is None:
            data = await self._loop.sock_recv(self._socket, bytes_max)
        if not data and not self._wrote_end:
            # The kernel reports a reset once, perhaps to a write, and then the end of the stream.
            self._socket.getpeername()
        return data

    async def write(self, data: bytes) -> None:
        await self._loop.sock_sendall(self._socket, data)

    def write_end(self) -> None:
        self._socket.shutdown(socket.SHUT_WR)
        self._wrote_end = True
        with suppress(OSError):  # a reset would discard the last bytes of a whole stream
            reset_on_close(self._socket, is_on=False)

    def close(self, *, cleanly: bool) -> None:
        """Close the socket. If `cleanly`, or after `write_end`, the kernel still delivers what was written."""
        if not self._wrote_end:
            with suppress(OSError):
                reset_on_close(self._socket, is_on=not cleanly)
        self._socket.close()


class StreamFailed(OSError):
    """A standard stream cannot be used, although no client has closed it. The text says which, and why."""


class StandardPipe:
    """Standard input and output. Threads do the I/O, because these may be files, or be shared with other programs."""

    def __init__(self) -> None:
        """Raise `StreamFailed` if a stream was closed at the start: its number then belongs to some other file."""
        if sys.__stdin__ is None or fcntl.fcntl(0, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY:
            raise StreamFailed("standard input is not open for reading: to send nothing, use </dev/null")
        if sys.__stdout__ is None or fcntl.fcntl(1, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise StreamFailed("standard output is not open for writing: to discard it, use >/dev/null")
        self._reader = _Thread("read standard input")
        self._writer = _Thread("write standard output")
        self._input_may_end = asyncio.Event()
        self._input_may_end.set()

    def hold_end(self) -> None:
        """Withhold the end of the input until the output ends. The writer of the input may have been killed."""
        self._input_may_end.clear()

    async def read(self, bytes_max: int) -> bytes:
        if not (data := await self._reader.call(partial(_read_input, bytes_max))):
            await self._input_may_end.wait()
        return data

    async def write(self, data: bytes) -> None:
        await self._writer.call(partial(_write_output, data))

    def write_end(self) -> None:
        self._input_may_end.set()
        if stat.S_ISSOCK(os.fstat(1).st_mode):  # it may be one socket with the input
            with suppress(OSError), socket.socket(fileno=os.dup(1)) as output:
                output.shutdown(socket.SHUT_WR)
        nothing = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nothing, 1)
        os.close(nothing)


def _read_input(bytes_max: int) -> bytes:
    select.select([0], [], [])
    return os.read(0, bytes_max)


def _write_output(data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        select.select([], [1], [])
        rest = rest[os.write(1, rest) :]


class _Thread:
    """Runs blocking calls in turn. Unlike a thread of an executor, it does not delay the end of the process."""

    def __init__(self, action: str) -> None:
        self._action = action
        self._calls: queue.SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]]] = queue.SimpleQueue()
        threading.Thread(target=self._run, daemon=True).start()

    async def call(self, function: Callable[[], T]) -> T:
        result: asyncio.Future[T | OSError] = asyncio.get_running_loop().create_future()
        self._calls.put((function, result))
        if isinstance(outcome := await result, OSError):
            raise outcome
        return outcome

    def _run(self) -> None:
        while True:
            function, result = self._calls.get()
            try:
                outcome = function()
            except ConnectionError as error:
                outcome = error
            except OSError as error:
                outcome = StreamFailed(f"cannot {self._action}: {error.strerror}")
            with suppress(RuntimeError):  # the event loop has closed
                result.get_loop().call_soon_threadsafe(_resolve, result, outcome)


def _resolve(result: asyncio.Future[Any], outcome: object) -> None:
    if not result.done():
        result.set_result(outcome)


async def join(pipe: Pipe, connection: Connection, whose: str) -> None:
    """Copy both directions until both have ended, and close the connection. `whose` names the pipe in errors.

    Raises:
        Reset: either side has failed.
    """
    connection.confirm_reading()
    sending = asyncio.create_task(_send(pipe, connection))
    receiving = asyncio.create_task(_receive(pipe, connection))
    tasks = [sending, receiving, asyncio.create_task(connection.wait_ended())]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        error = next((error for task in tasks if task in done and (error := task.exception())), None)
        if isinstance(error, OSError):
            await asyncio.wait([sending], timeout=LAST_BYTES_S)
            await end_tasks([sending])
            await connection.drain(LAST_BYTES_S)
            text = f"{whose} has ended the connection: {error.strerror or error}"
            error = Reset(LOCAL_RESET, str(error) if isinstance(error, StreamFailed) else text)
            connection.close(error.code, str(error))
        elif error is not None:
            if connection.has_received_all and isinstance(error, Reset) and error.code != NotAllowed.code:
                await _deliver_rest(sending, receiving)
            await asyncio.wait([receiving], timeout=LAST_BYTES_S)
            if connection.has_sent_all and receiving.done() and not receiving.exception():
                return
        if error is not None:
            raise error
    finally:
        connection.close()
        await end_tasks(tasks)
        for task in tasks:
            if not task.cancelled():
                task.exception()  # otherwise asyncio would log it


async def _deliver_rest(sending: asyncio.Task[None], receiving: asyncio.Task[None]) -> None:
    """Wait for the pipe to take a whole stream, unless it writes: with no one to read that, it might wait for ever."""
    await asyncio.wait([sending, receiving], return_when=asyncio.FIRST_COMPLETED)
    if sending.done() and not sending.exception():
        await asyncio.wait([receiving])


async def _send(pipe: Pipe, connection: Connection) -> None:
    """The reads grow with the traffic, so that many connections that wake at once hold little."""
    data = b""
    while data := await pipe.read(min(connection.part_bytes, max(PART_BYTES_MIN, 2 * len(data)))):
        await connection.write(data)
    connection.write_end()


async def _receive(pipe: Pipe, connection: Connection) -> None:
    while data := await connection.read():
        await pipe.write(data)
    pipe.write_end()
