"""Tells a client that has only closed its sending side from one that has gone (RFC 9112, 9.6).

Both send the same TCP segment, but only the second replies to data with a reset. Every response starts with `H`, so
that byte is sent ahead.
"""

import asyncio
import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from rmb_peer.transport.tcp import idle_option

CHECK_S_MIN = 0.005
CHECK_S_MAX = 1.0
"""Range of the growing interval between checks for a reset. The event loop no longer watches the socket."""

KEEPALIVE_S = 30
"""Seconds of silence after which the kernel probes the client, which may go later."""


class HalfClosed:
    """Replaces the transport of a client that has sent its last byte and waits for a response."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._socket = transport.get_extra_info("socket")
        with suppress(AttributeError, OSError):  # not every system has the option
            self._socket.setsockopt(socket.IPPROTO_TCP, idle_option(), KEEPALIVE_S)
        transport.write(b"H")
        self._is_ahead = True
        self._check(CHECK_S_MIN)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def write(self, data: bytes) -> None:
        """Send bytes, except the one that was sent ahead."""
        self._transport.write(data[1:] if self._is_ahead else data)
        self._is_ahead = False

    def writelines(self, parts: Iterable[bytes]) -> None:
        """Send the parts as `write` does."""
        self.write(b"".join(parts))

    def _check(self, interval_s: float) -> None:
        if self._transport.is_closing():
            return
        if self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            self._transport.abort()
        else:
            asyncio.get_running_loop().call_later(interval_s, self._check, min(2 * interval_s, CHECK_S_MAX))
