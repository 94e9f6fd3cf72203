"""A subscriber's position in a source stream, and the rules by which a response advances it.

The position is the highest sequence up to which all matching messages are stored at the target. It advances only after
the target server's acknowledgement, so a crash repeats at most the writes in flight. Responses may be lost, duplicated,
late, or from a recreated stream: none of that moves it backwards, leaves a gap, or stores a record twice.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Self

from rmb_peer.bridges.core.records import Record

WINDOW = 256
"""Maximum number of messages that have been published to the target stream and not yet acknowledged."""


@dataclass(frozen=True, slots=True, order=True)
class Position:
    """A subscription's position in one stream of one author.

    Attributes:
        incarnation_ns: when the stream was created; 0 before the first response.
        sequence: all matching messages up to and including this one are stored.
        time_ns: the timestamp of that message, used to detect a restored or recreated stream; 0 if unknown.
    """

    incarnation_ns: int = 0
    sequence: int = 0
    time_ns: int = field(default=0, compare=False)

    def to_text(self) -> str:
        """Serialize this position for saving: the stream's creation time and the sequence number, as `<incarnation_ns>
        <sequence>`.
        """
        return f"{self.incarnation_ns} {self.sequence}"

    @classmethod
    def from_text(cls, text: str) -> Self:
        """Parse a subscription's saved position in a stream: the stream's creation time and a sequence number, as
        `<incarnation_ns> <sequence>`.

        Raises:
            ValueError: the text is malformed.
        """
        incarnation_ns, sequence = (int(part) for part in text.split(" "))
        if incarnation_ns < 0 or sequence < 0:
            raise ValueError(f"invalid position: {text!r}")
        return cls(incarnation_ns, sequence)

    def stored(self, record: Record) -> "Position":
        """Return this position in the source stream advanced to the sequence of `record`, a message that was just
        copied.

        It never moves backwards.
        """
        return replace(self, sequence=max(self.sequence, record.sequence))


@dataclass(frozen=True, slots=True)
class VerifiedResponse:
    """A batch of a source stream's messages, decoded from a `bridge.messages` response; see `schemas/bridge.proto`.

    It comes from the stream's publisher, or from another subscriber that serves its copy (a mirror).
    """

    incarnation_ns: int
    after: int
    records: Sequence[Record]
    through: int
    first: int = 0
    pending: int = 0
    through_time_ns: int = 0


@dataclass(frozen=True, slots=True)
class Step:
    """The effect of one response on a subscriber: the messages to store, and its stream position afterwards.

    Attributes:
        start: the position before the messages; a recreated stream begins at 0.
        records: the new messages, in order.
        end: the position once all of them are stored.
        missed: upper bound on the messages that the source stream no longer has; fewer may match the filter.
        share: the subjects that a mirror serves; empty in a response of the author.
        bookmarks: a mirror's twin and bookmark, to be saved with the messages once all of them are stored.
        removed: upper bound on the messages between these that the source removed before they were read.
    """

    start: Position
    records: tuple[Record, ...]
    end: Position
    missed: int = 0
    share: tuple[str, ...] = ()
    bookmarks: tuple[tuple[str, str], ...] = ()
    removed: int = 0


def step(position: Position, answer: VerifiedResponse) -> Step | None:
    """Return the new messages in a response and the position after them, or `None` if the response is unusable.

    It is unusable if it is from before the stream was recreated, or would leave a gap after `position`. The caller then
    repeats the request.
    """
    start = position
    if answer.incarnation_ns != position.incarnation_ns:
        if answer.incarnation_ns < position.incarnation_ns:
            return None
        start = Position(answer.incarnation_ns, 0)
    if answer.after > start.sequence:
        return None
    records = []
    last = start.sequence
    for record in answer.records:
        if record.incarnation_ns != answer.incarnation_ns:
            return None
        if record.sequence > last:
            records.append(record)
            last = record.sequence
    time_ns = records[-1].timestamp_ns if records else start.time_ns
    if answer.through >= last:
        time_ns = answer.through_time_ns or time_ns
    end = Position(start.incarnation_ns, max(last, answer.through), time_ns)
    missed = max(0, answer.first - start.sequence - 1) if answer.first else 0
    return Step(start, tuple(records), end, missed)
