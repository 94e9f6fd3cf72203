"""Accepts connections in a task that may be cancelled."""

import asyncio
import socket
from contextlib import suppress
from typing import Any


async def accept(listener: socket.socket) -> tuple[socket.socket, Any]:
    """Return the next connection of a non-blocking listener, and its client's address.

    `loop.sock_accept` leaves a connection open if the task is cancelled just after it has arrived.
    Other tasks run before each connection. Otherwise a burst's handshakes would all begin at once, which costs memory.
    """
    while True:
        await _until_readable(listener)
        with suppress(BlockingIOError):
            accepted, address = listener.accept()
            accepted.setblocking(False)
            return accepted, address


async def _until_readable(listener: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    descriptor = listener.fileno()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)
