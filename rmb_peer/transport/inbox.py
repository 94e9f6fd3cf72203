"""A queue of received frames, bounded by count and bytes, between the socket readers and one consumer task."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import NamedTuple

INBOX_FRAMES_MAX = 2048
"""Default number of frames from relays that may wait to be processed; enough for several batches.

The Rust implementation of the gateway buffers 200 frames per relay (spec rmb 5.7).
"""

INBOX_BYTES_MAX = 64 * 1024 * 1024
"""Default total size of the frames from relays that may wait to be processed: four maximum-size messages."""


class ReceivedFrame(NamedTuple):
    """A received frame and its acknowledgement callback.

    Attributes:
        data: the frame's content.
        done: call exactly once, after the message has been delivered or permanently dropped.
    """

    data: bytes
    done: Callable[[], None]


Take = Callable[[Sequence[ReceivedFrame]], bool]
"""Handles frames at once if it can, and returns whether it did."""


class Inbox:
    """A bounded queue of received frames. When full it applies backpressure: producers stop reading their sockets."""

    def __init__(self, frames_max: int = INBOX_FRAMES_MAX, bytes_max: int = INBOX_BYTES_MAX) -> None:
        """Create a queue of frames received from relays, which holds at most `frames_max` frames and `bytes_max` bytes.

        When empty, it accepts a frame of any size.
        """
        self._take: Take | None = None
        """That of the consumer which waits in `serve_until_filled` now."""
        self._frames: deque[ReceivedFrame] = deque()
        self._bytes = 0
        self._frames_max = frames_max
        self._bytes_max = bytes_max
        self._filled = asyncio.Event()
        self._room = asyncio.Event()
        self._released = asyncio.Event()
        self._released.set()

    def __len__(self) -> int:
        return len(self._frames)

    def has_room(self) -> bool:
        """Return whether `put` would complete without waiting."""
        return not self._frames or (len(self._frames) < self._frames_max and self._bytes < self._bytes_max)

    async def put(self, frame: ReceivedFrame) -> None:
        """Add a frame, waiting while the inbox is full."""
        while not self.offer(frame):
            self._room.clear()
            await self._room.wait()

    def pass_on(self, frames: Sequence[ReceivedFrame]) -> bool:
        """Give frames to an idle consumer without waking its task, or queue them. Return `False` unless all fit."""
        if not frames or (not self._frames and self._released.is_set() and self._take and self._take(frames)):
            return True
        size_bytes = self._bytes + _size_of(frames)
        if len(self._frames) + len(frames) > self._frames_max or size_bytes > self._bytes_max:
            return False
        self._frames += frames
        self._bytes = size_bytes
        self._filled.set()
        return True

    def offer(self, frame: ReceivedFrame) -> bool:
        """Add a frame without waiting. Return `False` if the inbox is full."""
        if not self.has_room():
            return False
        self._frames.append(frame)
        self._bytes += len(frame.data)
        self._filled.set()
        return True

    async def wait_filled(self) -> None:
        """Wait until the inbox holds at least one frame, and is not on hold."""
        await self._filled.wait()
        if not self._released.is_set():
            await self._released.wait()

    async def serve_until_filled(self, take: Take) -> None:
        """Like `wait_filled`, but meanwhile `pass_on` offers its frames to `take` before it queues them."""
        self._take = take
        try:
            await self.wait_filled()
        finally:
            self._take = None

    def hold(self) -> None:
        """Keep the consumer waiting until `release`."""
        self._released.clear()

    def release(self) -> None:
        """End a `hold`."""
        self._released.set()

    def take(self, count_max: int) -> list[ReceivedFrame]:
        """Remove and return up to `count_max` frames, oldest first, without waiting."""
        if len(self._frames) <= count_max:
            frames = list(self._frames)
            self._bytes = 0
            self._frames.clear()
            self._filled.clear()
        else:
            frames = [self._frames.popleft() for _ in range(count_max)]
            self._bytes -= _size_of(frames)
        self._room.set()
        return frames


def _size_of(frames: Sequence[ReceivedFrame]) -> int:
    return sum(map(len, map(itemgetter(0), frames)))
