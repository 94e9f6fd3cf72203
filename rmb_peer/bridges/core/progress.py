"""What a subscription has done in one stream of its author; this is the state that is saved (spec bridge 5).

Only the author can say that nothing is missing up to a sequence. A holder's records carry the author's signature, but
the gaps between them do not. They are therefore remembered by sequence, and the author is later read from the position.
"""

import json
from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Self

from rmb_peer.bridges.core.positions import Position

RANGES_MAX = 10_000
"""Ranges of sequences that are saved. Records beyond that are looked up in the target stream instead."""

SKIPPED_MAX = 20
"""Skipped records that are named for each stream, the latest ones. All of them are counted."""


@dataclass
class Sequences:
    """A set of sequence numbers, stored as ranges.

    Attributes:
        bounds: ascending; the start and the exclusive end of each range.
    """

    bounds: list[int] = field(default_factory=list)

    def __contains__(self, sequence: int) -> bool:
        return bisect_right(self.bounds, sequence) % 2 == 1

    def add(self, sequence: int) -> None:
        """Add one, and merge the ranges that it touches."""
        at = bisect_right(self.bounds, sequence)
        if at % 2:
            return
        joins_left = at > 0 and self.bounds[at - 1] == sequence
        joins_right = at < len(self.bounds) and self.bounds[at] == sequence + 1
        new = ([] if joins_left else [sequence]) + ([] if joins_right else [sequence + 1])
        self.bounds[at - joins_left : at + joins_right] = new

    def count_below(self, limit: int) -> int:
        """Return how many are smaller than `limit`."""
        ranges = zip(self.bounds[::2], self.bounds[1::2], strict=True)
        return sum(min(end, limit) - start for start, end in ranges if start < limit)

    def pop_through(self, sequence: int) -> int:
        """Remove all up to `sequence` and those that follow it without a gap; return the end of that run."""
        at = bisect_right(self.bounds, sequence + 1)
        if at % 2:
            sequence, at = self.bounds[at] - 1, at + 1
        del self.bounds[:at]
        return sequence


@dataclass
class Progress:
    """The state of one stream.

    Attributes:
        position: every matching record up to here is stored or was skipped.
        ahead: sequences after the position that are stored or were skipped.
        local: for each target stream, the sequence up to which our records in it are covered by this state.
        skipped: sequence and reason of the latest records that can never be stored.
        skipped_total: how many there were in all.
        overflowed: `ahead` lacks stored records, so the state must be loaded again before another source is read.
    """

    position: Position = field(default_factory=Position)
    ahead: Sequences = field(default_factory=Sequences)
    local: dict[str, int] = field(default_factory=dict)
    skipped: list[tuple[int, str]] = field(default_factory=list)
    skipped_total: int = 0
    overflowed: bool = False

    def to_text(self) -> str:
        """Serialize it. Earlier releases read `position` and `local` and ignore the rest."""
        return json.dumps(
            {
                "position": self.position.to_text(),
                "local": self.local,
                "ahead": self.ahead.bounds[: 2 * RANGES_MAX],
                "skipped": self.skipped,
                "skipped_total": self.skipped_total,
            }
        )

    @classmethod
    def from_text(cls, text: str | None) -> Self:
        """Parse what `to_text` wrote; `None` is the start of the stream."""
        if text is None:
            return cls()
        saved = json.loads(text)
        return cls(
            Position.from_text(saved["position"]),
            Sequences(saved.get("ahead", [])),
            saved["local"],
            [(sequence, reason) for sequence, reason in saved.get("skipped", ())],
            saved.get("skipped_total", 0),
        )

    def is_done(self, sequence: int) -> bool:
        """Return whether this record is stored or was skipped."""
        return sequence <= self.position.sequence or sequence in self.ahead

    def enter(self, incarnation_ns: int) -> None:
        """Start from the beginning if the author has recreated the stream."""
        if incarnation_ns > self.position.incarnation_ns:
            self.position, self.ahead = Position(incarnation_ns, 0), Sequences()

    def advance(self, sequence: int) -> None:
        """Move the position to a sequence up to which nothing is missing."""
        end = self.ahead.pop_through(max(sequence, self.position.sequence))
        self.position = Position(self.position.incarnation_ns, end)

    def add(self, sequence: int) -> None:
        """Remember one record as done, without any claim about those before it."""
        if sequence == self.position.sequence + 1:
            self.advance(sequence)
        elif self._is_full:
            self.overflowed = True
        else:
            self.ahead.add(sequence)

    def skip(self, sequence: int, reason: str) -> None:
        """Remember a record that can never be stored."""
        self.add(sequence)
        self.skipped = [*self.skipped, (sequence, reason)][-SKIPPED_MAX:]
        self.skipped_total += 1

    def wrote(self, places: Iterable[tuple[str, int]]) -> None:
        """Note where records were stored, unless the next load has to find them in the target stream."""
        if not self.overflowed and not self._is_full:
            self.local.update(places)

    @property
    def _is_full(self) -> bool:
        return len(self.ahead.bounds) >= 2 * RANGES_MAX
