"""The caller's end of a stream: accepts parts only in order, follows the reader, and acknowledges."""

from collections import deque
from typing import NamedTuple

from rmb_peer.protocol.credit import FIRST_CREDIT, PART_BYTES_MAX, Credit
from rmb_peer.protocol.pb.stream_pb2 import StreamAck, StreamError, StreamFrame, StreamPart, StreamParts
from rmb_peer.streaming.core.limits import KEEPALIVE_S, READER_IDLE_S, TEXT_CHARS_MAX, WINDOW_BYTES, WINDOW_PARTS

POLL_S_FIRST = 0.01
POLL_S_MAX = 0.5
"""Backoff range of the checks of a reply list whose unread parts may be holding up the service."""

_STEPS = 8
"""The credit is sent again when it has grown by this fraction of the window."""


class Batch(NamedTuple):
    """Consecutive parts to push to the reply list.

    Attributes:
        first: the number of the first part.
        parts: possibly none.
        total_bytes: the payload bytes of the stream up to the end of this batch.
    """

    first: int
    parts: list[StreamPart]
    total_bytes: int

    @property
    def is_last(self) -> bool:
        """Whether the batch ends the stream."""
        return bool(self.parts) and not self.parts[-1].more


class Receiving:
    """The state of one stream at the caller's gateway.

    A frame that comes too early is dropped and reported, and the other end then resends all unacknowledged parts.

    Attributes:
        stored: the number of parts that have been pushed to the reply list.
        unread: how many of them the reader has not popped.
    """

    def __init__(self, stored: int, stored_bytes: int, now_s: float) -> None:
        """Start a stream, or resume it after `stored` parts with `stored_bytes` of payload."""
        self.stored = self._accepted = stored
        self.unread = 0
        self._accepted_bytes = stored_bytes
        self._parts: list[StreamPart] = []
        self._has_last = False
        self._read = self._read_bytes = 0
        self._unread_ends = deque([(stored, stored_bytes)])
        """For each part that may be unread: the number of parts and the payload bytes up to its end."""
        self._read_s = now_s
        self._announced = FIRST_CREDIT
        self._ceiling = Credit(stored + WINDOW_PARTS, stored_bytes + WINDOW_BYTES)
        """The most credit that this run or an earlier one can have granted."""
        self._gap: tuple[int, int] = (0, 0)
        self._acked_s = now_s
        self._owes_ack = True

    def on_parts(self, frame: StreamParts) -> None:
        """Accept the parts of a frame that are next in order."""
        self._owes_ack = True
        if frame.first > self._accepted:
            self._gap = frame.round, self._accepted
            return
        for part in frame.parts[self._accepted - frame.first :]:
            size_bytes = len(part.payload)
            is_too_large = size_bytes > PART_BYTES_MAX or part.ByteSize() - size_bytes > 16 * TEXT_CHARS_MAX
            if is_too_large or (part.more and not self._ceiling.allows(self._accepted, self._accepted_bytes)):
                self.fail(502, "the service's gateway has exceeded the limits of a stream")
                return
            if part.HasField("error"):
                part.more = False
            self._accept(part, size_bytes)

    def fail(self, code: int, text: str) -> None:
        """End the stream with an error after the parts accepted so far, unless its last part is among them."""
        self._accept(StreamPart(error=StreamError(code=code, text=text[:TEXT_CHARS_MAX])), 0)

    def _accept(self, part: StreamPart, size_bytes: int) -> None:
        if not self._has_last:
            self._parts.append(part)
            self._accepted = self._accepted + 1
            self._accepted_bytes = self._accepted_bytes + size_bytes
            self._unread_ends.append((self._accepted, self._accepted_bytes))
            self._has_last = not part.more

    def take(self) -> Batch:
        """Return the accepted parts that are not yet stored. `on_stored` must follow before the next call."""
        parts, self._parts = self._parts, []
        return Batch(self.stored, parts, self._accepted_bytes)

    def on_stored(self, batch: Batch, unread: int, now_s: float) -> None:
        """Record that `batch` is in the reply list, whose length is now `unread`."""
        self.stored += len(batch.parts)
        self._owes_ack = self._owes_ack or bool(batch.parts)
        if self.stored - unread > self._read or not self.unread:
            self._read = max(self._read, self.stored - unread)
            self._read_s = now_s
        self.unread = unread
        while self._unread_ends and self._unread_ends[0][0] <= self._read:
            self._read_bytes = self._unread_ends.popleft()[1]

    def reader_is_gone(self, now_s: float, timeout_s: int) -> bool:
        """Return whether parts have been waiting for too long without the reader popping any."""
        return self.unread > 0 and now_s - self._read_s >= max(timeout_s, READER_IDLE_S)

    def poll_after_s(self, now_s: float) -> float:
        """Return the seconds after which the reply list must be checked again."""
        unread_bytes = self._accepted_bytes - self._read_bytes
        if self.unread < WINDOW_PARTS // _STEPS and unread_bytes < FIRST_CREDIT.bytes // 2:
            return POLL_S_MAX
        return min(max(POLL_S_FIRST, now_s - self._read_s), POLL_S_MAX)

    def ack(self, now_s: float, timeout_s: int, window_bytes: int) -> StreamFrame | None:
        """Return an acknowledgement, if one is due. Its credit reaches one window beyond what the reader has popped."""
        old = self._announced
        new = Credit(max(old.parts, self._read + WINDOW_PARTS), max(old.bytes, self._read_bytes + window_bytes))
        has_grown = new.parts - old.parts >= WINDOW_PARTS // _STEPS or new.bytes - old.bytes >= window_bytes // _STEPS
        if not (self._owes_ack or has_grown or now_s - self._acked_s >= min(KEEPALIVE_S, timeout_s / 3)):
            return None
        self._announced = new
        self._acked_s = now_s
        self._owes_ack = False
        self._ceiling = Credit(max(self._ceiling.parts, new.parts), max(self._ceiling.bytes, new.bytes))
        (gap_round, gap_at), self._gap = self._gap, (0, 0)
        return StreamFrame(
            ack=StreamAck(
                stored=self.stored,
                parts_limit=new.parts,
                bytes_limit=new.bytes,
                timeout_s=timeout_s,
                gap_round=gap_round,
                gap_at=gap_at,
            )
        )


def closed_frame(stored: int) -> StreamFrame:
    """Return the acknowledgement for a stream that has ended after `stored` parts, or is unknown."""
    return StreamFrame(ack=StreamAck(stored=stored, closed=True))
