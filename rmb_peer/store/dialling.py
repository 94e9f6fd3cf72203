"""Connects to a host name whose first address is dead. asyncio would spend the whole timeout on that address."""

import asyncio
import socket
from typing import Any


def is_host_name(host: str) -> bool:
    """Return false for an IP address."""
    return ":" not in host and not host.replace(".", "").isdigit()


async def dial(host: str, port: int, timeout_s: float) -> socket.socket:
    """Try each address of `host` for an equal part of `timeout_s`. The caller limits the last attempt.

    Raises:
        OSError: no address has accepted the connection.
    """
    *first, last = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    for found in first:
        try:
            async with asyncio.timeout(timeout_s / (len(first) + 1)):
                return await _connect(found)
        except OSError:  # also a timeout
            continue
    return await _connect(last)


async def _connect(found: tuple[Any, ...]) -> socket.socket:
    family, kind, protocol, _, place = found
    connecting = socket.socket(family, kind, protocol)
    try:
        connecting.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connecting, place)
        connecting.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    except BaseException:
        connecting.close()
        raise
    return connecting
