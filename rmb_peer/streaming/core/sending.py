"""The service's end of a stream: numbers the parts, keeps them until they are acknowledged, and grants credit."""

import zlib
from collections import deque
from itertools import islice
from typing import NamedTuple

from rmb_peer.protocol.credit import CREDIT_SILENCE_S, FIRST_CREDIT, PART_BYTES_MAX, Credit
from rmb_peer.protocol.lifetime import LIFETIME_S_DEFAULT, LIFETIME_S_MAX
from rmb_peer.protocol.path_estimate import PathEstimate, Transfer
from rmb_peer.protocol.pb.stream_pb2 import StreamAck, StreamError, StreamFrame, StreamPart
from rmb_peer.streaming.core.limits import (
    FRAME_BYTES,
    FRAME_BYTES_MIN,
    PROBE_S_FIRST,
    PROBE_S_MAX,
    SHARED_TRANSIT_BYTES_MIN,
    TEXT_CHARS_MAX,
    TRANSIT_BYTES_MIN,
    TRANSIT_SLACK_S,
    TWIN_BYTES,
    WINDOW_PARTS,
)

CALLER_CLOSED = 499, "the caller no longer reads the stream"
CALLER_SILENT = 504, "the caller's gateway has stopped acknowledging the stream"
_NO_CREDIT = 429, "the service pushed a part beyond its credit: it must wait on the request's credit list"
_CALLER_LOST_DATA = 502, "the caller's Redis has lost parts of the stream"


class Position(NamedTuple):
    """A point in a stream, just after a part.

    Attributes:
        parts, bytes: the number of parts up to here, and the size of their payloads.
        entry: the sort key of the latest part's outbox entry.
        checksum: the CRC-32 of the latest part's payload, if the service numbers its parts.
    """

    parts: int = 0
    bytes: int = 0
    entry: tuple[int, int] = (0, 0)
    checksum: int | None = None


class Saved(NamedTuple):
    """What a stream needs, besides its outbox entries, to continue after a restart."""

    acknowledged: Position = Position()
    credit: Credit = FIRST_CREDIT
    timeout_s: int = LIFETIME_S_DEFAULT


class _Held(NamedTuple):
    entry: str
    part: StreamPart
    after: Position
    size_bytes: int
    """At least the serialised size. Asking the part for it would copy the payload."""


def new_path() -> PathEstimate:
    """Return an estimate for the streams to one twin to share. Alone, each would take the queue for the round trip."""
    return PathEstimate(TRANSIT_BYTES_MIN, TWIN_BYTES, slack_s=TRANSIT_SLACK_S, idle_bytes=1)


class Sending:
    """The state of one stream at the service's gateway.

    Unacknowledged parts stay in the outbox. After a restart they are added again, and get the same numbers because
    numbering resumes at the saved position.

    Attributes:
        acknowledged: the position up to which the caller's Redis has the parts.
        credit: what the service may push; its `error` is set once the stream has failed.
        ended: whether nothing more is to be sent.
        retransmitted: the number of parts that had to be sent again.
    """

    def __init__(self, saved: Saved, first_round: int, now_s: float, path: PathEstimate | None = None) -> None:
        """Start or resume a stream. `first_round` is positive, and far from the rounds of any earlier run."""
        self.acknowledged, self.credit, self._timeout_s = saved
        self.ended = False
        self.retransmitted = 0
        self._added = self.acknowledged
        self._held: deque[_Held] = deque()
        self._path = path or new_path()
        self._in_transit: deque[tuple[int, Transfer]] = deque()
        """The frames in transit, each with the number of parts up to its end."""
        self._transit_bytes = 0
        self._finished_entries: list[str] = []
        self._has_last = False
        self._sent = self._stored = self._stored_before_round = self.acknowledged.parts
        self._caller_credit = FIRST_CREDIT
        self._round = first_round
        self._heard_s: float = now_s
        self._has_heard = False
        self._probe_after_s = PROBE_S_FIRST
        self._probe_at_s = now_s

    @property
    def saved(self) -> Saved:
        """The state to store. It must be in Redis before finished entries are deleted or frames are sent."""
        return Saved(self.acknowledged, self.credit, self._timeout_s)

    @property
    def wake_at_s(self) -> float:
        """The time at which `frames` has something to do even if nothing arrives."""
        silent_s = self._heard_s + self._timeout_s + CREDIT_SILENCE_S
        return min(silent_s, self._probe_at_s) if self._awaits_ack else silent_s

    def room_bytes(self, streams: int = 1) -> int:
        """Return how many more bytes may be sent now without a long queue on the path that `streams` share.

        A stream may use its equal share of the window, or what the others leave, and always one part.
        """
        window_bytes = self._path.window_bytes
        share_bytes = max(SHARED_TRANSIT_BYTES_MIN, window_bytes // streams)
        room_bytes = max(share_bytes - self._transit_bytes, window_bytes - self._path.in_flight_bytes)
        if (unsent := self._sent - self.acknowledged.parts) < len(self._held):
            room_bytes -= self._held[unsent].size_bytes // 2  # rounds to whole parts
        return room_bytes if self._in_transit else max(1, room_bytes)

    @property
    def _awaits_ack(self) -> bool:
        return bool(self._held) or not self._has_heard or self.credit.error is not None

    def add(
        self, entry: str, order: tuple[int, int], part: StreamPart, number: int | None, *, kept_bytes: int = 0
    ) -> None:
        """Append what the service pushed; `order` is the sort key of its outbox `entry`, `number` its field `part`.

        `kept_bytes` is the size of a payload that the caller keeps, and puts into the frames itself to save copies.
        """
        added = self._added
        payload = part.payload
        size_bytes = len(payload) + kept_bytes
        checksum = None if number is None else zlib.crc32(payload)
        is_repeat = number == added.parts - 1 and checksum == added.checksum and part.more
        if self.ended or self.credit.error or self._has_last or order <= added.entry or is_repeat:
            self._finished_entries.append(entry)
        elif (problem := self._problem(part, number, size_bytes)) is not None:
            self._finished_entries.append(entry)
            self.abort(*problem)
        else:
            self._added = Position(added.parts + 1, added.bytes + size_bytes, order, checksum)
            self._held.append(_Held(entry, part, self._added, size_bytes + _other_bytes(part)))
            self._has_last = not part.more
            self._release()

    def _problem(self, part: StreamPart, number: int | None, size_bytes: int) -> tuple[int, str] | None:
        added = self._added
        is_unnumbered = number is None and added.checksum is None
        if number != added.parts and not is_unnumbered and not part.HasField("error"):
            got = "a response without `part`" if number is None else f"part {number}"
            return 502, f"the service pushed {got} instead of part {added.parts}: it may have been restarted"
        if size_bytes > PART_BYTES_MAX:
            return 413, f"the service's part of {size_bytes} bytes is too large: the limit is {PART_BYTES_MAX} bytes"
        if len(part.schema) > TEXT_CHARS_MAX:
            return 413, f"the `shm` of the service's part is longer than {TEXT_CHARS_MAX} characters"
        return _NO_CREDIT if part.more and not self.credit.allows(added.parts, added.bytes) else None

    def abort(self, code: int, text: str) -> None:
        """Fail the stream: drop the unacknowledged parts, and report the error to the service and the caller."""
        if self.credit.error is None and not self.ended:
            self.credit = Credit(0, 0, (code, text[:TEXT_CHARS_MAX]))
            self._finished_entries += (held.entry for held in self._held)
            self._held.clear()
            self._abandon_transit()
            self._probe_at_s = float("-inf")

    def close(self, code: int, text: str) -> None:
        """Fail the stream without telling the caller."""
        self.abort(code, text)
        self.ended = True

    def on_ack(self, ack: StreamAck, now_s: float) -> None:
        """Apply an acknowledgement, which may be late or a duplicate."""
        self._heard_s = now_s
        self._has_heard = True
        if ack.stored > self._stored:
            self._stored = ack.stored
            self._probe_after_s = PROBE_S_FIRST
            self._probe_at_s = now_s + self._probe_after_s
            self._release()
        while self._in_transit and self._in_transit[0][0] <= self._stored:
            transfer = self._in_transit.popleft()[1]
            self._transit_bytes -= transfer.size_bytes
            self._path.finish(transfer, now_s)
        if ack.closed:
            self.close(*CALLER_CLOSED)
            return
        self._timeout_s = min(ack.timeout_s, LIFETIME_S_MAX)
        known = self._caller_credit
        self._caller_credit = Credit(max(known.parts, ack.parts_limit), max(known.bytes, ack.bytes_limit))
        if ack.gap_round == self._round:
            self._round += 1
            if ack.gap_at < self._stored_before_round:
                self.abort(*_CALLER_LOST_DATA)
            self._stored_before_round = self._stored
            self.retransmitted += self._sent - self.acknowledged.parts
            self._sent = self.acknowledged.parts
            self._abandon_transit()

    def _abandon_transit(self) -> None:
        self._transit_bytes = 0
        while self._in_transit:
            self._path.abandon(self._in_transit.pop()[1])

    def _release(self) -> None:
        while self._held and self._held[0].after.parts <= self._stored:
            held = self._held.popleft()
            self._finished_entries.append(held.entry)
            self.acknowledged = held.after
            self.ended = not held.part.more
        self._sent = max(self._sent, self.acknowledged.parts)

    def grant(self, window_bytes: int) -> None:
        """Raise the service's credit to the caller's, but at most to `window_bytes` beyond what is acknowledged."""
        if self.credit.error is None and self._has_heard:
            parts = min(self._caller_credit.parts, self.acknowledged.parts + WINDOW_PARTS)
            size_bytes = min(self._caller_credit.bytes, self.acknowledged.bytes + window_bytes)
            self.credit = Credit(max(self.credit.parts, parts), max(self.credit.bytes, size_bytes))

    def take_finished_entries(self) -> list[str]:
        """Return the outbox entries that may be deleted once `saved` is stored."""
        entries, self._finished_entries = self._finished_entries, []
        return entries

    def frames(self, now_s: float, bytes_max: int) -> list[StreamFrame]:
        """Return the frames that are due. No further frame is added once their size reaches `bytes_max`."""
        if now_s >= self._heard_s + self._timeout_s + CREDIT_SILENCE_S:
            self.close(*CALLER_SILENT)
        if self.ended:
            return []
        frames = self._unsent(now_s, bytes_max)
        if not frames and self._awaits_ack and now_s >= self._probe_at_s:
            frames = [self._probe()]
            self._probe_after_s = min(2 * self._probe_after_s, PROBE_S_MAX)
        if frames:
            self._probe_at_s = now_s + self._probe_after_s
        return frames

    def _unsent(self, now_s: float, bytes_max: int) -> list[StreamFrame]:
        frames: list[StreamFrame] = []
        sizes: list[int] = []
        frame_bytes_max = max(FRAME_BYTES_MIN, min(FRAME_BYTES, bytes_max // 4))
        for held in islice(self._held, self._sent - self.acknowledged.parts, None):
            if bytes_max <= 0:
                break
            if not frames or sizes[-1] + held.size_bytes > frame_bytes_max:
                frames.append(self._probe())
                sizes.append(0)
            frames[-1].parts.parts.append(held.part)
            sizes[-1] += held.size_bytes
            bytes_max -= held.size_bytes
            self._sent += 1
        for frame, size_bytes in zip(frames, sizes, strict=True):
            self._in_transit.append((frame.parts.first + len(frame.parts.parts), self._path.start(size_bytes, now_s)))
            self._transit_bytes += size_bytes
        return frames

    def _probe(self) -> StreamFrame:
        """Return the error of a failed stream, or else a frame that starts at the next part to send."""
        if self.credit.error is not None:
            return StreamFrame(abort=StreamError(code=self.credit.error[0], text=self.credit.error[1]))
        frame = StreamFrame()
        frame.parts.first = self._sent
        frame.parts.round = self._round
        return frame


def _other_bytes(part: StreamPart) -> int:
    """Return an upper bound on the serialised size of a part without its payload."""
    return 32 + 4 * (len(part.schema) + len(part.traceparent) + len(part.error.text))
