"""WebSocket frame writer that coalesces consecutive frames into one write.

A write that wakes another process costs more than building the frame, and with TLS each write is a separate record. A
frame is buffered only if the caller signals that more frames follow. Flushing on a timer instead would delay even a
lone frame by one event loop iteration.
"""

import asyncio
import os
from struct import Struct

from rmb_peer.transport.splitter import BINARY, apply_mask

GATHERED_BYTES_MAX = 64 * 1024
"""Buffer size at which frames are flushed, so that the transport can apply flow control.

Equal to the transport's default high-water mark.
"""

_SMALL = 126
_MEDIUM = 65_536
_HEAD_16 = Struct("!BBH")
_HEAD_64 = Struct("!BBQ")
_MASKED = 0x80


def frame_of(first: int, payload: bytes, *, masked: bool = False) -> bytes:
    """Return a complete WebSocket frame: header and payload (RFC 6455, 5.2).

    Args:
        first: the first byte of the frame (FIN bit and opcode), such as `BINARY`.
        payload: at most 125 bytes for a control frame.
        masked: mask the payload with a random key, as a client must.
    """
    size_bytes = len(payload)
    mask = _MASKED if masked else 0
    if size_bytes < _SMALL:
        head = bytes((first, mask | size_bytes))
    elif size_bytes < _MEDIUM:
        head = _HEAD_16.pack(first, mask | _SMALL, size_bytes)
    else:
        head = _HEAD_64.pack(first, mask | (_SMALL + 1), size_bytes)
    if masked:
        key = os.urandom(4)
        return head + key + apply_mask(payload, key)
    return head + payload


class FrameWriter:
    """Write buffer that coalesces the outgoing WebSocket frames of one connection."""

    __slots__ = ("_frames", "_masked", "_size_bytes", "_transport")

    def __init__(self, transport: asyncio.Transport, *, masked: bool = False) -> None:
        self._masked = masked
        self._transport = transport
        self._frames: list[bytes] = []
        self._size_bytes = 0

    @property
    def size_bytes(self) -> int:
        """The number of buffered bytes not yet written to the transport."""
        return self._size_bytes

    def add(self, payload: bytes, first: int = BINARY, *, more: bool = False) -> None:
        """Send or buffer a WebSocket frame, after the frames already buffered.

        Args:
            payload: the frame's payload.
            first: the first byte of the frame (FIN bit and opcode), such as `BINARY`.
            more: buffer the frame; the calling task must add another frame, or flush, before it awaits anything.
        """
        frame = frame_of(first, payload, masked=self._masked)
        if not more and not self._frames:
            if not self._transport.is_closing():
                self._transport.write(frame)
            return
        self._frames.append(frame)
        self._size_bytes += len(frame)
        if not more or self._size_bytes >= GATHERED_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Write all buffered frames to the transport."""
        if self._frames:
            frames, self._frames, self._size_bytes = self._frames, [], 0
            if not self._transport.is_closing():
                self._transport.write(b"".join(frames))
