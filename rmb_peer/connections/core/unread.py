"""The parts that wait for one reader, and the window that its pace has earned."""

import math
from collections import deque

from rmb_peer.connections.core import limits
from rmb_peer.connections.core.budget import Block, PeerBudget


def _split(data: bytes, arrived_s: float, *, ends_part: bool) -> list[tuple[bytes, float, bool]]:
    size_bytes = math.ceil(len(data) / math.ceil(len(data) / limits.PIECE_BYTES))
    starts = range(0, len(data), size_bytes)
    return [(data[at : at + size_bytes], arrived_s, ends_part and at == starts[-1]) for at in starts]


class Unread:
    """A part counts as consumed only when the reader asks for the next: until then it may wait for a full socket.

    A part that is taken promptly widens the window, and a lasting backlog narrows it. So the window settles at what
    the reader consumes in a round trip plus `LATE_S`, and the round trip need not be known.

    Attributes:
        held_bytes: the memory that counts against the budget.
    """

    def __init__(self, budget: PeerBudget) -> None:
        self._budget = budget
        self.held_bytes = self._parts = 0
        self.consumed_bytes = self._earned_bytes = self._taken_bytes = 0
        self._recent: deque[tuple[bytes, float, bool]] = deque()
        """Parts or pieces of them: the bytes, when they arrived, and whether they end a part."""
        self._old: deque[tuple[bytes | Block, float, bool]] = deque()
        """Those that have waited for `SPILL_S`."""
        self._busy_since_s = self._prompt_s = 0.0
        """Since when the reader has had a part to deal with, and when it last took one that was not late."""
        self._growth = limits.GROWTH_FIRST

    def __len__(self) -> int:
        return self._parts

    @property
    def is_consumed(self) -> bool:
        """Whether the reader has dealt with every part, including the one that it took last."""
        return not self._parts and not self._taken_bytes

    def hold(self, size_bytes: int) -> None:
        """Account for more memory, or less if the number is negative."""
        self.held_bytes += size_bytes
        self._budget.add(unread=size_bytes)

    def add(self, data: bytes, now_s: float) -> None:
        """Append a part that has arrived."""
        if self.is_consumed:
            self._busy_since_s = now_s
        self._recent += _split(data, now_s, ends_part=True) if self._budget.has_many_paused else [(data, now_s, True)]
        self._parts += 1
        self.hold(len(data))

    @property
    def spill_at_s(self) -> float:
        """The time at which to call `spill`. It is a little late, so that one call moves many parts."""
        return self._recent[0][1] + limits.SPILL_S + limits.LATE_S if self._recent else math.inf

    def spill(self, now_s: float) -> None:
        """Move the parts that have waited long to disk, as far as that is needed and possible."""
        while self._recent and now_s - self._recent[0][1] >= limits.SPILL_S:
            data, arrived_s, ends_part = self._recent.popleft()
            for piece, _, is_last in _split(data, arrived_s, ends_part=ends_part):
                self._old.append((self._store(piece) or piece, arrived_s, is_last))

    def _store(self, piece: bytes) -> Block | None:
        budget = self._budget
        if budget.spill is None or len(piece) <= limits.SMALL_BYTES or not budget.should_spill:
            return None
        if block := budget.spill.put(piece):
            budget.add(spilled=limits.BLOCK_BYTES)
            self.hold(-len(piece))
        return block

    def _free(self, block: Block) -> None:
        assert self._budget.spill is not None
        self._budget.spill.free(block)
        self._budget.add(spilled=-limits.BLOCK_BYTES)

    def _pop(self) -> tuple[bytes, float]:
        piece, arrived_s, ends_part = self._old.popleft() if self._old else self._recent.popleft()
        if isinstance(piece, Block):
            assert self._budget.spill is not None
            block = piece
            try:
                piece = self._budget.spill.get(block)
            finally:
                self._free(block)
            self.hold(len(piece))
        self._parts -= ends_part
        return piece, arrived_s

    def take(self, now_s: float) -> tuple[bytes, int]:
        """Return the oldest piece, empty if there is none, and the size of the previous one, which is now consumed.

        Raises:
            OSError: the disk has lost it. Its part still counts as unread.
        """
        size_bytes = self._taken_bytes
        self.hold(-size_bytes)
        self.consumed_bytes += size_bytes
        if size_bytes and now_s - self._prompt_s > limits.LATE_S:
            self._growth = 1
        if self._prompt_s == self._busy_since_s:
            self._earned_bytes += self._growth * max(0, min(size_bytes, self.consumed_bytes - limits.BUFFERED_BYTES))
        elif now_s - self._prompt_s > limits.BACKLOG_S:
            self._earned_bytes = max(0, self._earned_bytes - size_bytes // 2)
        data, arrived_s = self._pop() if self._parts else (b"", now_s)
        if now_s - arrived_s <= limits.LATE_S:
            self._prompt_s = now_s
        self._taken_bytes = len(data)
        self._busy_since_s = now_s
        return data, size_bytes

    def window_bytes(self, start_bytes: int, bytes_max: int, now_s: float) -> int:
        """Return how far beyond `consumed_bytes` the writer may go. Its first `start_bytes` need not be earned."""
        self._earned_bytes = min(self._earned_bytes, bytes_max)
        if not self.is_consumed and now_s - self._busy_since_s > limits.LATE_S:
            return limits.WINDOW_BYTES_MIN  # the reader has paused, and gets only what is on its way
        return min(bytes_max, max(limits.WINDOW_BYTES_MIN, start_bytes - self.consumed_bytes) + self._earned_bytes)

    def clear(self) -> None:
        """Drop all parts."""
        for piece, _, _ in self._old:
            if isinstance(piece, Block):
                self._free(piece)
        self._old.clear()
        self._recent.clear()
        self.hold(-self.held_bytes)
        self._parts = self._taken_bytes = 0
