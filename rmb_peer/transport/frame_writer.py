"""WebSocket frame writer that coalesces consecutive frames into one write.

A write that wakes another process costs more than building the frame, and with TLS each write is a separate record. A
frame is buffered only if the caller signals that more frames follow. Flushing on a timer instead would delay even a
lone frame by one event loop iteration.
"""

import asyncio

from websockets.frames import Frame, Opcode

GATHERED_BYTES_MAX = 64 * 1024
"""Buffer size at which frames are flushed, so that the transport can apply flow control.

Equal to the transport's default high-water mark.
"""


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

    def add(self, payload: bytes, opcode: Opcode = Opcode.BINARY, *, more: bool = False) -> None:
        """Send or buffer a WebSocket frame, after the frames already buffered.

        Args:
            payload: the frame's payload.
            opcode: the kind of frame.
            more: buffer the frame; the calling task must add another frame, or flush, before it awaits anything.
        """
        frame = Frame(opcode, payload).serialize(mask=self._masked)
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
