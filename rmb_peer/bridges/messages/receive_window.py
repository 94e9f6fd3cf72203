"""Flow control that limits the memory used by one peer's responses, across all NATS stream subscriptions.

Before a subscriber requests messages that already exist, it reserves space for the response. A long poll for new
messages reserves nothing, so that new messages are not delayed. Its response counts against the limit once it arrives.
"""

import asyncio
from collections import deque

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.pacing import WIRE_BYTES_MIN
from rmb_peer.protocol.path_estimate import PathEstimate

WINDOW_BYTES = 12 * 1024 * 1024
"""Limit on the bytes of one peer's responses that are expected, or have arrived and are not stored yet.

New requests to that peer wait while the limit is reached.
"""

BUFFER_BYTES_MAX = 24 * 1024 * 1024
"""Maximum total bytes of received responses that wait to be stored.

A response that would exceed the limit is dropped and requested again. As an exception, an empty buffer accepts one
response of any size.
"""

UNKNOWN_BYTES = 2 * 1024 * 1024
"""Bytes of buffer space reserved for a peer's first response with a NATS stream's messages.

This fixed amount is used because the size of that response is not known in advance.
"""

RESERVE_S_MAX = 2.0
"""Time after which bytes reserved for a response are released if the response has not arrived.

By then the request is waiting for new messages (a long poll), or the link is the bottleneck.
"""


class ReceiveWindow:
    """Flow control that limits the bytes of one peer's responses that are expected or not yet stored.

    Attributes:
        buffered_bytes: the decompressed size of the responses that have arrived and are not stored yet.
        path: the measured bandwidth and round trip to the peer.
    """

    def __init__(self) -> None:
        self.buffered_bytes = self._reserved_bytes = 0
        self.path = PathEstimate(WIRE_BYTES_MIN, WINDOW_BYTES)
        self._waiting: deque[tuple[int, asyncio.Future[Slot]]] = deque()

    def try_reserve(self, size_bytes: int) -> "Slot | None":
        """Reserve `size_bytes` of buffer space for an expected response without waiting, and return the reservation.

        Return `None` if there is not enough space, or if other requests are already waiting for space.
        """
        return Slot(self, size_bytes) if not size_bytes or (not self._waiting and self._fits(size_bytes)) else None

    async def reserve(self, size_bytes: int) -> "Slot":
        """Reserve `size_bytes` of buffer space for an expected response, and return the reservation.

        If there is not enough space, wait in FIFO order.
        """
        if (slot := self.try_reserve(size_bytes)) is not None:
            return slot
        granted: asyncio.Future[Slot] = asyncio.get_running_loop().create_future()
        self._waiting.append((size_bytes, granted))
        try:
            return await granted
        except asyncio.CancelledError:
            if not granted.cancelled():
                granted.result().release()
            self._change(0, 0)
            raise

    def _fits(self, size_bytes: int) -> bool:
        used_bytes = self.buffered_bytes + self._reserved_bytes
        return not used_bytes or used_bytes + size_bytes <= WINDOW_BYTES

    def _change(self, reserved_bytes: int, buffered_bytes: int) -> None:
        self._reserved_bytes += reserved_bytes
        self.buffered_bytes += buffered_bytes
        while self._waiting and (self._waiting[0][1].cancelled() or self._fits(self._waiting[0][0])):
            size_bytes, granted = self._waiting.popleft()
            if not granted.cancelled():
                granted.set_result(Slot(self, size_bytes))


class Slot:
    """The buffer space held for one response from a peer, from sending the request until the response is stored."""

    def __init__(self, window: ReceiveWindow, reserved_bytes: int) -> None:
        self._window = window
        self._reserved_bytes = reserved_bytes
        self._buffered_bytes = 0
        self._lapse = asyncio.get_running_loop().call_later(RESERVE_S_MAX, self.release) if reserved_bytes else None
        window._reserved_bytes += reserved_bytes

    def fill(self, size_bytes: int) -> None:
        """Replace the bytes reserved for an expected response with its actual `size_bytes`, now that it has arrived.

        Raises:
            BadRecord: the buffer for this peer's responses is full.
        """
        buffered_bytes = self._window.buffered_bytes
        if buffered_bytes and buffered_bytes + size_bytes > BUFFER_BYTES_MAX:
            raise BadRecord(f"responses arrive faster than they are stored: over {BUFFER_BYTES_MAX} bytes wait")
        self._hold(size_bytes)

    def release(self) -> None:
        """Free the buffer space that this response, or the reservation for it, occupies. Further calls do nothing."""
        self._hold(0)

    def _hold(self, size_bytes: int) -> None:
        if self._lapse is not None:
            self._lapse.cancel()
        change = -self._reserved_bytes, size_bytes - self._buffered_bytes
        self._reserved_bytes = 0
        self._buffered_bytes = size_bytes
        self._window._change(*change)
