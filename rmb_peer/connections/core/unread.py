"""The parts that wait for one reader, and the window that its pace has earned."""

from collections import deque

from rmb_peer.connections.core import limits


class Unread:
    """A part counts as consumed only when the reader asks for the next: until then it may wait for a full socket.

    A part that is taken promptly widens the window, and a lasting backlog narrows it. So the window settles at what
    the reader consumes in a round trip plus `LATE_S`, and the round trip need not be known.
    """

    def __init__(self) -> None:
        self.consumed_bytes = self._earned_bytes = self._taken_bytes = 0
        self._parts: deque[tuple[bytes, float]] = deque()
        self._busy_since_s = self._prompt_s = 0.0
        """Since when the reader has had a part to deal with, and when it last took one that was not late."""
        self._growth = limits.GROWTH_FIRST

    def __len__(self) -> int:
        return len(self._parts)

    def add(self, data: bytes, now_s: float) -> None:
        """Append a part that has arrived."""
        if not self._parts and not self._taken_bytes:
            self._busy_since_s = now_s
        self._parts.append((data, now_s))

    def take(self, now_s: float) -> tuple[bytes, int]:
        """Return the oldest part, empty if there is none, and the size of the previous one, which is now consumed."""
        size_bytes = self._taken_bytes
        self.consumed_bytes += size_bytes
        if size_bytes and now_s - self._prompt_s > limits.LATE_S:
            self._growth = 1
        if self._prompt_s == self._busy_since_s:
            self._earned_bytes += self._growth * max(0, min(size_bytes, self.consumed_bytes - limits.BUFFERED_BYTES))
        elif now_s - self._prompt_s > limits.BACKLOG_S:
            self._earned_bytes = max(0, self._earned_bytes - size_bytes // 2)
        data, arrived_s = self._parts.popleft() if self._parts else (b"", now_s)
        if now_s - arrived_s <= limits.LATE_S:
            self._prompt_s = now_s
        self._taken_bytes, self._busy_since_s = len(data), now_s
        return data, size_bytes

    def window_bytes(self, start_bytes: int, bytes_max: int, now_s: float) -> int:
        """Return how far beyond `consumed_bytes` the writer may go. Its first `start_bytes` need not be earned."""
        self._earned_bytes = min(self._earned_bytes, bytes_max)
        if (self._parts or self._taken_bytes) and now_s - self._busy_since_s > limits.LATE_S:
            return limits.WINDOW_BYTES_MIN  # the reader has paused, and gets only what is on its way
        return min(bytes_max, max(limits.WINDOW_BYTES_MIN, start_bytes - self.consumed_bytes) + self._earned_bytes)

    def clear(self) -> None:
        """Drop all parts."""
        self._parts.clear()
        self._taken_bytes = 0
