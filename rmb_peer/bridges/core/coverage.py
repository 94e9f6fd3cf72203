"""Which subjects a position covers, and how far other subjects were copied before a filter changed (spec bridge 5.3).

A position holds only for the subjects that the publisher served: the reader's *share*. When the share or the filter
grows, the stream is read again from an earlier position, and the *marks* say which of its messages to leave out.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import astuple, dataclass, field
from typing import Any, NamedTuple, Self

from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.records import Record
from rmb_peer.bridges.core.subjects import covers, intersection, matches, overlap, why_reserved, without_covered

MARKS_MAX = 256
"""Maximum number of marks of one subscription in one stream. The oldest is forgotten first."""

LEFT_OUT_FILTERS_MAX = 128
LEFT_OUT_CHARACTERS_MAX = 8192
"""Maximum number and total length of the marks' filters in a request. Beyond that, it names all subjects."""


class LeftOut(NamedTuple):
    """A mark as the publisher learns it: the subscriber drops these subjects up to the sequence `through`."""

    filters: tuple[str, ...]
    excluded: tuple[str, ...]
    through: int

    def has(self, subject: str, sequence: int) -> bool:
        """Return whether the subscriber drops this message."""
        return sequence <= self.through and _selects(self.filters, subject) and not _selects(self.excluded, subject)


@dataclass(frozen=True)
class Mark:
    """The messages on `filters`, except those on `excluded`, need no copying up to `position`.

    Attributes:
        ahead, ahead_ns: the bounds of the sequence ranges that were copied beyond it, and their newest timestamp.
    """

    filters: tuple[str, ...]
    excluded: tuple[str, ...]
    position: Position
    ahead: tuple[int, ...] = ()
    ahead_ns: int = 0

    @classmethod
    def from_json(cls, fields: Sequence[Any]) -> Self:
        """Restore a mark from the JSON of its fields."""
        filters, excluded, position, ahead, ahead_ns = fields
        return cls(tuple(filters), tuple(excluded), Position(*position), tuple(ahead), ahead_ns)

    @property
    def newest_ns(self) -> int:
        """The timestamp of the newest message that this mark can have."""
        return max(self.position.time_ns, self.ahead_ns)

    def common_with(self, other: "Mark") -> "Mark":
        """Return a mark that has no message, but the subjects of both marks, and the later of their times."""
        both = (intersection(one, another) for one in self.filters for another in other.filters)
        excluded = tuple(sorted({*self.excluded, *other.excluded}))
        newest_ns = max(self.newest_ns, other.newest_ns)
        return Mark(without_covered(filter(None, both)), excluded, Position(), ahead_ns=newest_ns)

    def has(self, record: Record) -> bool:
        """Return whether this message needs no copying. A restored stream reuses sequences, so its time counts too."""
        position = self.position
        if record.sequence > position.sequence:
            return bisect_right(self.ahead, record.sequence) % 2 == 1 and record.timestamp_ns <= self.ahead_ns
        is_same_stream = record.incarnation_ns == position.incarnation_ns
        is_passed = record.timestamp_ns <= position.time_ns if position.time_ns else is_same_stream
        return is_passed and _selects(self.filters, record.subject) and not _selects(self.excluded, record.subject)

    def includes(self, filter_: str, excluded: Sequence[str]) -> bool:
        """Return whether this mark applies to every subject of `filter_` that is not `excluded`."""
        lacks_some = any(overlap(one, filter_) for one in self.excluded if one not in excluded)
        return not lacks_some and any(is_within(filter_, one) for one in self.filters)

    def replaces(self, other: "Mark") -> bool:
        """Return whether `other` says nothing that this mark does not say."""
        return other == self or (
            max(other.position.sequence, max(other.ahead, default=0) - 1) <= self.position.sequence
            and other.position.time_ns <= self.position.time_ns
            and other.position.incarnation_ns <= self.position.incarnation_ns
            and all(self.includes(one, other.excluded) for one in other.filters)
        )


def _selects(filters: Iterable[str], subject: str) -> bool:
    return any(matches(one, subject) and why_reserved(one, subject) is None for one in filters)


def is_within(narrow: str, wide: str) -> bool:
    """Return whether a subscription to `wide` stores all that one to `narrow` stores."""
    return narrow == wide or (covers(wide, narrow) and why_reserved(wide, narrow) is None)


@dataclass
class Coverage:
    """What a subscription knows about one stream besides its position.

    Attributes:
        share: the filters that the position holds for; empty until the publisher has named them.
        marks: how far subjects were copied under earlier shares and filters.
        reread_through: the stream is being read a second time up to this sequence; otherwise 0.
    """

    share: tuple[str, ...] = ()
    marks: list[Mark] = field(default_factory=list)
    reread_through: int = 0

    def to_json(self) -> tuple[Any, ...]:
        """Return the fields as values that JSON can hold."""
        return astuple(self)

    @classmethod
    def from_json(cls, share: Sequence[str] = (), marks: Sequence[Any] = (), reread_through: int = 0) -> Self:
        """Restore the fields that `to_json` returned."""
        return cls(tuple(share), list(map(Mark.from_json, marks)), reread_through)

    def add(self, mark: Mark) -> None:
        """Keep `mark`, and drop the marks that it replaces."""
        if (mark.position != Position() or mark.ahead) and not any(one.replaces(mark) for one in self.marks):
            self.marks = [*(one for one in self.marks if not mark.replaces(one)), mark][-MARKS_MAX:]

    def unmarked(self, records: Sequence[Record]) -> Sequence[Record]:
        """Return those of the ascending `records` that no mark has."""
        for mark in self.marks:
            if records and records[0].sequence <= max((mark.position.sequence, *mark.ahead[-1:])):
                records = [record for record in records if not mark.has(record)]
        return records

    def left_out(self, after: Position) -> tuple[LeftOut, ...]:
        """Return the marks that apply beyond `after`."""
        ahead = tuple(
            LeftOut(mark.filters, mark.excluded, mark.position.sequence)
            for mark in self.marks
            if mark.position.sequence > after.sequence
            and (mark.position.time_ns > after.time_ns if mark.position.time_ns else mark.position > after)
        )
        lengths = [len(one) for mark in ahead for one in mark.filters + mark.excluded]
        if len(lengths) > LEFT_OUT_FILTERS_MAX or sum(lengths) > LEFT_OUT_CHARACTERS_MAX:
            return (LeftOut((">",), (), max(mark.through for mark in ahead)),)
        return ahead

    def unread(self, removed: int, end: Position) -> int:
        """Return how many of the messages that the source has `removed` before `end` were not passed earlier."""
        return min(removed, max(0, end.sequence - self.reread_through)) if self.reread_through else removed

    def resume_at(self, filters: Sequence[str], excluded: Sequence[str]) -> Position | None:
        """Return the position up to which all of `filters` were copied; `None` if some of their subjects are new."""
        reached = [[mark.position for mark in self.marks if mark.includes(one, excluded)] for one in filters]
        return min(map(max, reached)) if all(reached) else None

    def start_mark(self, subject: str, start: Position) -> Mark:
        """Return the mark by which the unmarked subjects of the filter `subject` begin at `start`."""
        return Mark((subject,), tuple(sorted({one for mark in self.marks for one in mark.filters})), start)

    def begin(self, subject: str, start: Position) -> Position:
        """Let the unmarked subjects of the filter `subject` begin at `start`, and return where reading must begin."""
        if not self.marks:
            return start
        position = min(start, *(mark.position for mark in self.marks))
        self.add(self.start_mark(subject, start))
        return position
