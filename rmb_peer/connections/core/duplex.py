"""One end of a connection: a sending and a receiving stream, which end together if either fails."""

import math
from collections import deque

from rmb_peer.connections.core import limits
from rmb_peer.connections.core.budget import PeerBudget
from rmb_peer.connections.core.unread import Unread
from rmb_peer.protocol.path_estimate import Transfer
from rmb_peer.protocol.pb.stream_pb2 import ConnectionFrame, StreamAck, StreamPart, StreamParts
from rmb_peer.streaming.core.limits import PROBE_S_MAX, TEXT_CHARS_MAX, WINDOW_BYTES, WINDOW_PARTS
from rmb_peer.streaming.core.receiving import Receiving
from rmb_peer.streaming.core.sending import Saved, Sending

SILENT = 504, f"nothing has arrived from the other site for {limits.SILENCE_S} s"
UNACKNOWLEDGED = 504, "the other end has stopped acknowledging"
OVERRUN = 429, "the receiving program has too many unread bytes"
DISK_FAILED = 500, "the receiving program cannot read its temporary file: check its disk"
BROKEN = 502, "the other end has violated the protocol of connections"

_PART_BYTES = 256
"""The memory of a parsed part, besides its payload."""


class Duplex:
    """The state of one end.

    Attributes:
        error: the code and text with which the connection has failed. Bytes that arrived before can still be read.
        progress: a number that grows when the other end receives or reads a part.
        confirms_reading: whether a half-close is acknowledged only once the bytes before it are consumed.
    """

    def __init__(self, budget: PeerBudget, first_round: int, now_s: float) -> None:
        """`first_round` is positive."""
        self.error: tuple[int, str] | None = None
        self.progress = 0
        self.confirms_reading = False
        self._budget = budget
        self._ack_at_s = now_s + limits.ACK_DELAY_S  # the first bytes may take it along, and replace the first probe
        self._sending = Sending(Saved(timeout_s=limits.SILENCE_S), first_round, self._ack_at_s)
        self._receiving = Receiving(0, 0, now_s)
        self._written_parts = self._written_bytes = 0
        self._payloads: dict[int, bytes] = {}
        """The unacknowledged parts, by their numbers."""
        self._wrote_end = self._has_end = False
        self._transfers: deque[tuple[int, float, Transfer]] = deque()
        """For each part on the path: the number of parts up to it, and when it counts as lost."""
        self._small_parts: dict[int, Transfer] = {}
        """The small ones among them, by the same number."""
        self._unread = Unread(budget)
        self._early: dict[int, tuple[StreamParts, int]] = {}
        self._gap_s = math.inf
        self._heard_s = self._acked_s = now_s
        self._bytes_since_ack = 0
        self._own_window = self._other_window = 0, limits.WINDOW_BYTES_FIRST
        """The latest windows of this end's reader and of the other's: their numbers, and their ends."""
        self._busy_s = now_s
        self._resent_s = -math.inf

    @property
    def retransmitted(self) -> int:
        """The number of parts that had to be sent again."""
        return self._sending.retransmitted

    @property
    def unacknowledged_bytes(self) -> int:
        """The written bytes that the other end has not confirmed."""
        return self._written_bytes - self._sending.acknowledged.bytes

    @property
    def part_bytes(self) -> int:
        """The size of the next part. The first ones are smaller, because each end holds one if the reader pauses."""
        return min(self._budget.part_bytes, max(limits.PART_BYTES_MIN, self._written_bytes // 12))

    @property
    def has_small_part(self) -> bool:
        """Whether a small part is in flight."""
        return bool(self._small_parts)

    @property
    def is_closing(self) -> bool:
        """Whether both ends have half-closed, and at most the own half-close is unacknowledged."""
        return self._has_end and self._wrote_end and not self.unacknowledged_bytes

    @property
    def is_complete(self) -> bool:
        """Whether both half-closes are acknowledged."""
        return self.error is None and self._has_end and self.has_sent_all and not self._withholds_end

    @property
    def has_sent_all(self) -> bool:
        """Whether the other end has acknowledged the own half-close."""
        return self._wrote_end and self._sending.acknowledged.parts == self._written_parts

    @property
    def has_received_all(self) -> bool:
        """Whether the other end's half-close has arrived, with all bytes before it."""
        return self._has_end

    @property
    def _withholds_end(self) -> bool:
        return self.confirms_reading and self._has_end and not self._unread.is_consumed

    @property
    def at_end(self) -> bool:
        """Whether the other end has half-closed, and all its bytes have been read."""
        return self._has_end and not self._unread

    @property
    def wake_at_s(self) -> float:
        """The time at which `frames` must be called even if nothing happens."""
        lost_s = self._transfers[0][1] if self._transfers else math.inf
        sending_s = math.inf if self._sending.ended else self._sending.wake_at_s
        return min(self._ack_at_s, self._heard_s + limits.SILENCE_S, lost_s, sending_s)

    @property
    def spill_at_s(self) -> float:
        """The time at which `spill` must be called, even after the end."""
        return self._unread.spill_at_s

    def spill(self, now_s: float) -> None:
        """Move the bytes of a reader that has paused to disk."""
        self._unread.spill(now_s)

    def room_bytes(self, now_s: float) -> int:
        """Return the size of the largest part that the other end accepts now."""
        if not self._sending.credit.allows(self._written_parts, self._written_bytes):
            return 0
        number, end = self._other_window
        if not self.unacknowledged_bytes and now_s - self._busy_s > limits.IDLE_S:  # others may have taken the memory
            end = min(end, self._written_bytes + limits.WINDOW_BYTES_FIRST)
            self._other_window = number, end
        return max(0, min(end - self._written_bytes, limits.PART_BYTES_MAX))

    def path_takes(self, size_bytes: int) -> bool:
        """Return whether the path has room for a part."""
        return self.unacknowledged_bytes + size_bytes <= limits.SMALL_BYTES or self._budget.may_send

    def must_merge(self, size_bytes: int) -> bool:
        """Return whether a part is too small to be worth a frame at this moment."""
        return size_bytes <= limits.SMALL_BYTES and not self._budget.may_send_small(is_first=not self._small_parts)

    def write(self, data: bytes, now_s: float) -> None:
        """Add at most `room_bytes`."""
        self._add(data)
        self._written_bytes += len(data)
        path = self._budget.path
        lost_s = now_s + path.timeout_s(len(data), 2 * PROBE_S_MAX)
        self._transfers.append((self._written_parts, lost_s, path.start(len(data), now_s)))
        if len(data) <= limits.SMALL_BYTES:
            self._small_parts[self._written_parts] = self._budget.small_parts.start(1, now_s)
        self._budget.add(unacknowledged=len(data))

    def write_end(self) -> None:
        """Half-close: nothing more is written."""
        if not self._wrote_end:
            self._wrote_end = True
            self._add(b"")

    def _add(self, data: bytes) -> None:
        self._payloads[self._written_parts] = data
        self._written_parts += 1
        self._sending.add("", (self._written_parts, 0), StreamPart(more=bool(data)), None, kept_bytes=len(data))

    def read(self, now_s: float) -> bytes:
        """Return the oldest unread part; empty if there is none. The previous one now counts as consumed."""
        try:
            data, consumed_bytes = self._unread.take(now_s)
        except OSError:
            self.discard()
            self.fail(*DISK_FAILED)
            return b""
        if data:
            self._receiving.on_stored(self._receiving.take(), len(self._unread), now_s)
            if now_s - self._acked_s >= limits.READ_REPORT_S:
                self.repeat_ack(now_s)
        elif consumed_bytes and self.confirms_reading and self._has_end:
            self.repeat_ack(now_s)
        if data or consumed_bytes:
            self._owe_ack(now_s, consumed_bytes)
            if self._unread.consumed_bytes >= self._own_window[1]:  # both the reader and the writer wait
                self._ack_at_s = now_s
        return data

    def on_frame(self, frame: ConnectionFrame, size_bytes: int, now_s: float) -> None:
        """Apply a frame of the other end, which may be late, early or a duplicate."""
        if self.error is not None:
            return
        self._heard_s = now_s
        if frame.HasField("reset"):
            self.fail(frame.reset.code, frame.reset.text)
            return
        if frame.window_number > self._other_window[0]:
            self._other_window = frame.window_number, frame.window_end
        if frame.HasField("parts"):
            self._on_parts(frame.parts, size_bytes, now_s)
        if frame.HasField("ack") and self.error is None:
            self._on_ack(frame, now_s)

    def _on_ack(self, frame: ConnectionFrame, now_s: float) -> None:
        sending = self._sending
        ack = frame.ack
        if ack.stored > self._written_parts or ack.closed or ack.timeout_s < limits.SILENCE_S:
            self.fail(*BROKEN)
            return
        before = sending.acknowledged
        retransmitted = sending.retransmitted
        if now_s - self._resent_s < limits.REORDER_S / 2:  # each report costs a window, and a true one comes again
            ack.ClearField("gap_round")
        sending.on_ack(ack, now_s)
        self.progress = max(self.progress, ack.stored + ack.parts_limit)
        for number in range(before.parts, sending.acknowledged.parts):
            del self._payloads[number]
        if sending.acknowledged.bytes > before.bytes:
            self._busy_s = now_s
        sending.take_finished_entries()
        sending.grant(WINDOW_BYTES)
        self._budget.add(unacknowledged=before.bytes - sending.acknowledged.bytes)
        while self._transfers and self._transfers[0][0] <= sending.acknowledged.parts:
            number, _, transfer = self._transfers.popleft()
            self._budget.path.finish(transfer, now_s)
            if number in self._small_parts:
                self._budget.small_parts.finish(self._small_parts.pop(number), now_s)
        if sending.credit.error is not None:
            self.fail(*BROKEN)
        elif sending.retransmitted > retransmitted:
            self._resent_s = now_s
            self._abandon_transfers()

    def _on_parts(self, parts: StreamParts, size_bytes: int, now_s: float) -> None:
        if len(parts.parts) > WINDOW_PARTS + 1:
            self.fail(*BROKEN)
        elif self._unread.held_bytes + size_bytes > 2 * limits.WINDOW_BYTES_FIRST and self._budget.is_overrun:
            self.fail(*OVERRUN)
        elif parts.first <= self._receiving.stored:
            self._accept(parts, now_s)
            while self._early and self.error is None and (first := min(self._early)) <= self._receiving.stored:
                early, early_bytes = self._early.pop(first)
                self._unread.hold(-early_bytes)
                self._accept(early, now_s)
        elif now_s - self._gap_s >= limits.REORDER_S:
            self._gap_s = math.inf
            self._receiving.on_parts(parts)
            self._owe_ack(now_s, limits.ACK_BYTES)
        else:
            self._gap_s = min(self._gap_s, now_s)
            if parts.parts and parts.first not in self._early and len(self._early) < WINDOW_PARTS:
                size_bytes += _PART_BYTES * len(parts.parts)
                self._early[parts.first] = parts, size_bytes
                self._unread.hold(size_bytes)

    def _accept(self, parts: StreamParts, now_s: float) -> None:
        self._receiving.on_parts(parts)
        batch = self._receiving.take()
        size_bytes = 0
        for part in batch.parts:
            payload = part.payload
            if part.HasField("error") or bool(payload) != part.more:
                self.fail(*BROKEN)
                return
            if payload:
                self._unread.add(payload, now_s)
                size_bytes += len(payload)
        if batch.parts:
            self._gap_s = math.inf
            self._has_end = batch.is_last
        self._receiving.on_stored(batch, len(self._unread), now_s)
        self._owe_ack(now_s, size_bytes)

    def repeat_ack(self, now_s: float) -> None:
        """Make an acknowledgement due, even if nothing has changed."""
        self._receiving.on_parts(StreamParts())
        self._owe_ack(now_s, 0)

    def _owe_ack(self, now_s: float, size_bytes: int) -> None:
        self._bytes_since_ack += size_bytes
        is_urgent = self._bytes_since_ack >= 2 * limits.ACK_BYTES  # each byte counts when it arrives and when read
        self._ack_at_s = min(self._ack_at_s, now_s if is_urgent else now_s + limits.ACK_DELAY_S)

    def frames(self, now_s: float) -> list[ConnectionFrame]:
        """Return the frames that are due."""
        if now_s >= self._heard_s + limits.SILENCE_S:
            self.fail(*SILENT)
        if self.error is not None:
            return []
        if self._transfers and now_s >= self._transfers[0][1]:
            self._abandon_transfers()
        frames = [self._with_payloads(frame.parts) for frame in self._sending.frames(now_s, 2 * WINDOW_BYTES)]
        if self._sending.credit.error is not None:
            self.fail(*UNACKNOWLEDGED)
            return []
        if frames and not frames[0].parts.parts and self._is_probe_early(now_s):
            frames.clear()
        has_small_frame = bool(frames) and self.unacknowledged_bytes <= limits.SMALL_BYTES
        is_first = bool(frames) and not self._own_window[0]
        if now_s >= self._ack_at_s or has_small_frame or is_first or self.is_complete:
            if (report := self._report(now_s)) is not None and has_small_frame:
                frames[0].MergeFrom(report)
            elif report is not None:
                frames.insert(0, report)
        return frames

    def _is_probe_early(self, now_s: float) -> bool:
        """Return whether the parts in flight are probably in a queue, which a probe would only lengthen."""
        if not self._transfers:
            return False
        return now_s - self._transfers[0][2].started_s < min(PROBE_S_MAX, self._budget.small_parts.timeout_s(0, 0))

    def _with_payloads(self, parts: StreamParts) -> ConnectionFrame:
        frame = ConnectionFrame(parts=parts)
        for number, part in enumerate(frame.parts.parts[:], parts.first):
            part.payload = self._payloads[number]
        return frame

    def _report(self, now_s: float) -> ConnectionFrame | None:
        """Return the acknowledgement and the window, unless neither is worth a frame."""
        self._ack_at_s = now_s + limits.KEEPALIVE_S
        self._bytes_since_ack = 0
        due = self._receiving.ack(now_s, limits.SILENCE_S, WINDOW_BYTES)
        if due is not None:
            self._acked_s = now_s
            if self._withholds_end:
                due.ack.stored -= 1
        number, old_end = self._own_window
        bytes_max = self._budget.window_bytes(self._unread.held_bytes, self._unread.consumed_bytes)
        window_bytes = self._unread.window_bytes(self._budget.start_bytes, bytes_max, now_s)
        end = self._unread.consumed_bytes + window_bytes
        if due is None and end - old_end < window_bytes // 4:
            return None
        self._own_window = number, end = number + 1, end
        return ConnectionFrame(ack=None if due is None else due.ack, window_end=end, window_number=number)

    def final_ack(self) -> ConnectionFrame:
        """Return a frame that confirms all that has arrived."""
        return ConnectionFrame(ack=StreamAck(stored=self._receiving.stored, timeout_s=limits.SILENCE_S))

    def fail(self, code: int, text: str) -> None:
        """End both directions, unless they have ended."""
        if self.error is not None or self.is_complete:
            return
        self.error = code, text[:TEXT_CHARS_MAX]
        self._abandon_transfers()
        self._unread.hold(-sum(size_bytes for _, size_bytes in self._early.values()))
        self._budget.add(unacknowledged=-self.unacknowledged_bytes)
        self._sending.close(code, text)
        self._payloads.clear()
        self._early.clear()

    def discard(self) -> None:
        """Release the unread bytes of a connection that has ended. A reader then gets no clean end."""
        self._has_end = self._has_end and not self._unread
        self._unread.clear()
        self._early.clear()

    def _abandon_transfers(self) -> None:
        """Let the peer's other connections use the path. The duration of these parts says nothing about it."""
        while self._transfers:
            self._budget.path.abandon(self._transfers.popleft()[2])
        while self._small_parts:
            self._budget.small_parts.abandon(self._small_parts.popitem()[1])
