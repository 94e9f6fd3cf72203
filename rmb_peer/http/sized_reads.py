"""Limits the bytes that wait in memory for slow readers. The event loop and aiohttp would keep 1 MB for each."""

import asyncio
from collections.abc import Callable

from aiohttp import StreamReader

from rmb_peer.connections.core.limits import PART_BYTES_MAX

SHARED_BYTES = 8 * 2**20
SHARES = 16
"""A socket is read in steps of one share of what the sockets with unfinished bodies leave of these bytes."""

READ_BYTES_MIN = 8 * 1024

UNWRITTEN_BYTES = 1
"""Bytes that may wait for a socket before its writer is paused. Even a few keep their whole part in memory."""


class ReadBudget:
    """What the sockets of one event loop share.

    Attributes:
        held_bytes: an estimate of the bytes that they have delivered, and that are not yet passed on.
    """

    def __init__(self) -> None:
        self.buffer = memoryview(bytearray(PART_BYTES_MAX))
        self.held_bytes = 0

    @property
    def step_bytes(self) -> int:
        """How much a socket may deliver before it is paused."""
        return max(READ_BYTES_MIN, min(PART_BYTES_MAX, (SHARED_BYTES - self.held_bytes) // SHARES))

    def step_bytes_after(self, body_bytes: int) -> int:
        """Return the step for a body that has come so far. It draws on a reserve, of which early stalls take little."""
        reserved_bytes = (3 * SHARED_BYTES - self.held_bytes) // SHARES
        return max(self.step_bytes, min(PART_BYTES_MAX, reserved_bytes, body_bytes // 32))


class SizedReads(asyncio.BufferedProtocol):
    """Stands between a transport and its protocol, and pauses it after each step of a body.

    aiohttp resumes the transport whenever that body is read.

    Attributes:
        protocol: gets all events of the transport.
    """

    def __init__(
        self, transport: asyncio.Transport, budget: ReadBudget, body: Callable[[], StreamReader | None]
    ) -> None:
        """Take over `transport`. `body` returns the latest body that the protocol has begun to receive."""
        protocol = transport.get_protocol()
        assert isinstance(protocol, asyncio.Protocol)
        self.protocol = protocol
        self._transport = transport
        self._budget = budget
        self._body = body
        self._step_bytes = self._last_step_bytes = self._held_bytes = 0
        transport.set_protocol(self)
        transport.set_write_buffer_limits(UNWRITTEN_BYTES)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._budget.buffer[: self._step_bytes_max]

    @property
    def _step_bytes_max(self) -> int:
        body = self._body()
        return self._budget.step_bytes_after(0 if body is None or body.is_eof() else body.total_bytes)

    def buffer_updated(self, nbytes: int) -> None:
        before = self._body()
        step_bytes_max = self._step_bytes_max
        before_bytes = 0 if before is None else before.total_bytes
        self.protocol.data_received(bytes(self._budget.buffer[:nbytes]))
        if self._transport.is_closing():
            return
        self._step_bytes += nbytes
        body = self._body()
        has_unread = (
            body is not None and not body.is_eof() and body.total_bytes > (before_bytes if body is before else 0)
        )
        if has_unread and self._step_bytes >= step_bytes_max:
            self._transport.pause_reading()
        if not self._transport.is_reading():
            self._hold(self._last_step_bytes + self._step_bytes)  # the reader may still have the previous step
            self._last_step_bytes, self._step_bytes = self._step_bytes, 0
        elif has_unread and nbytes >= READ_BYTES_MIN:
            self._hold(self._last_step_bytes + self._step_bytes)
        else:  # a trickle, or no body; the next step of a body still counts it
            self._hold(0)
            if body is None or body.is_eof():
                self._last_step_bytes = self._step_bytes = 0

    def eof_received(self) -> bool | None:
        return self.protocol.eof_received()

    def pause_writing(self) -> None:
        self.protocol.pause_writing()

    def resume_writing(self) -> None:
        self.protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._hold(0)
        self.protocol.connection_lost(exc)

    def _hold(self, size_bytes: int) -> None:
        self._budget.held_bytes += size_bytes - self._held_bytes
        self._held_bytes = size_bytes


def set_protocol(transport: asyncio.Transport, protocol: asyncio.Protocol) -> None:
    """Replace the protocol of a transport, and keep its `SizedReads` if it has one."""
    if isinstance(sized := transport.get_protocol(), SizedReads):
        sized.protocol = protocol
    else:
        transport.set_protocol(protocol)
