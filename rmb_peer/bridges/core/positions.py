"""A subscriber's place in an author's stream, and what an answer does to it.

The position is the highest sequence up to which everything that matches is stored at the target. It moves only after
the target's server has confirmed, so a crash repeats at most what was being stored. Answers may be lost, come twice,
late or from a stream that was made again: none of that moves it backwards, leaves a hole, or stores a record twice.
"""

import heapq
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Self

from rmb_peer.bridges.core.records import Record

WINDOW = 256
"""Most records that await the acknowledgement of the target at once."""


@dataclass(frozen=True, slots=True, order=True)
class Position:
    """Where a subscription is in one stream of one author.

    Attributes:
        incarnation_ns: when the stream was made; 0 before the first answer.
        sequence: everything that matches is stored up to and with this one.
        time_ns: the timestamp of that message, which tells whether the stream is still the same; 0 if unknown.
    """

    incarnation_ns: int = 0
    sequence: int = 0
    time_ns: int = field(default=0, compare=False)

    def to_text(self) -> str:
        """As it is kept in a store."""
        return f"{self.incarnation_ns} {self.sequence}"

    @classmethod
    def from_text(cls, text: str) -> Self:
        """What `to_text` wrote.

        Raises:
            ValueError: it is something else.
        """
        incarnation_ns, sequence = (int(part) for part in text.split(" "))
        if incarnation_ns < 0 or sequence < 0:
            raise ValueError(f"no position: {text!r}")
        return cls(incarnation_ns, sequence)

    def stored(self, record: Record) -> "Position":
        """The position after a record has been stored."""
        return replace(self, sequence=max(self.sequence, record.sequence))


@dataclass(frozen=True, slots=True)
class Answer:
    """What an author, or one who has stored his records, says to a question; see `schemas/bridge.proto`."""

    incarnation_ns: int
    after: int
    records: Sequence[Record]
    through: int
    first: int = 0
    pending: int = 0
    through_time_ns: int = 0


@dataclass(frozen=True, slots=True)
class Step:
    """What an answer means.

    Attributes:
        start: the position from which the records are stored; another incarnation begins at 0.
        records: those that are new, in order.
        end: the position when all of them are stored.
        missed: messages that the stream no longer has, at most; the filter may have meant fewer.
    """

    start: Position
    records: tuple[Record, ...]
    end: Position
    missed: int = 0


def step(position: Position, answer: Answer) -> Step | None:
    """Apply an answer to a position; nothing when it does not fit.

    It does not fit when it is about an older incarnation, or begins after a place that has not been reached: then the
    question is asked again from the position.
    """
    start = position
    if answer.incarnation_ns != position.incarnation_ns:
        if answer.incarnation_ns < position.incarnation_ns:
            return None
        start = Position(answer.incarnation_ns, 0)
    if answer.after > start.sequence:
        return None
    records, last = [], start.sequence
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


def recovered(
    position: Position, found: Iterable[tuple[int, int]], *, is_kept: bool
) -> tuple[Position, frozenset[int]]:
    """The position after a crash, from what the target has got.

    Args:
        position: as it was kept; the target may have more.
        found: incarnation and sequence of the records that are stored there.
        is_kept: whether there was a position. Without one nobody knows which subjects the stored records were wanted
            for, so the author is asked from the beginning, and what is there already is left out.

    Returns:
        where to go on, and the sequences behind it that are stored already.
    """
    incarnation_ns = position.incarnation_ns
    sequences: set[int] = set()
    for made_ns, sequence in found:
        if made_ns > incarnation_ns:
            incarnation_ns, sequences = made_ns, set()
        if made_ns == incarnation_ns:
            sequences.add(sequence)
    if incarnation_ns != position.incarnation_ns:
        position = Position(incarnation_ns, 0)
    latest = heapq.nlargest(WINDOW + 1, sequences)
    if is_kept and len(latest) > WINDOW:
        position = replace(position, sequence=max(position.sequence, latest[-1]))
    return position, frozenset(sequence for sequence in sequences if sequence > position.sequence)
