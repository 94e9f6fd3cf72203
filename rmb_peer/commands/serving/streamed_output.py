"""A bounded buffer between a program's standard output and the parts of a streamed response."""

import asyncio

from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.sdk.part_sizes import SMALL_PART_BYTES

PART_BYTES_MAX = 64 * 1024
"""Maximum size of one part, which must cross a slow link within the caller's timeout: it takes 17 s at 32 kbit/s.

The program's pipe is not read while this much output is waiting to be sent.
"""

_FILL_S = 0.02
"""Seconds that a large part waits to see whether it is the start of bulk output, which may be cut."""


class StreamedOutput:
    """A program's unsent output. While the buffer is full, the program blocks on its next write.

    Attributes:
        is_bulk: whether the buffer has ever been full. From then on, parts do not follow the program's writes.
    """

    def __init__(self, part_bytes_max: int) -> None:
        self.is_bulk = False
        self._part_bytes_max = min(part_bytes_max, PART_BYTES_MAX)
        self._buffer = bytearray()
        self._changed = asyncio.Event()
        self._full_or_ended = asyncio.Event()
        self._pipe: asyncio.ReadTransport | None = None
        self._ended = False

    def attach(self, pipe: asyncio.ReadTransport) -> None:
        """Set the pipe from which the output comes, so that reading from it can be paused."""
        self._pipe = pipe

    def write(self, data: bytes) -> None:
        """Add output."""
        self._buffer += data
        self._changed.set()
        if len(self._buffer) >= PART_BYTES_MAX:
            self.is_bulk = True
            self._full_or_ended.set()
            if self._pipe is not None:
                self._pipe.pause_reading()

    def end(self) -> None:
        """Record that no more output follows."""
        self._ended = True
        self._full_or_ended.set()
        self._changed.set()

    async def read(self) -> bytes:
        """Wait for output and return up to one part of it. Return no bytes after the end."""
        while not self._buffer and not self._ended:
            self._changed.clear()
            await self._changed.wait()
        part = bytes(self._buffer[: self._part_bytes_max])
        del self._buffer[: self._part_bytes_max]
        if self._pipe is not None and len(self._buffer) < PART_BYTES_MAX:
            self._pipe.resume_reading()
        if len(part) > SMALL_PART_BYTES and not self.is_bulk:
            await is_set_within(self._full_or_ended, _FILL_S)
        return part
