"""Sets of ranges that select which 1 KiB chunks of some content to transfer or verify (spec bao C6)."""

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise

from rmb_peer.bao.core.constants import CHUNK_BYTES
from rmb_peer.bao.core.errors import WrongArgument
from rmb_peer.bao.core.geometry import chunk_count

BOUNDARY_MAX = 2**64 - 1
"""Largest chunk index at which a range of chunks may start or end."""


@dataclass(frozen=True, slots=True)
class ChunkRanges:
    """A set of chunk indices, stored as boundaries that alternately start and end a selected range.

    Attributes:
        boundaries: strictly increasing; with an odd number of them, the last range is unbounded.

    Raises:
        WrongArgument: the boundaries are not strictly increasing, or do not fit into 64 bits.
    """

    boundaries: tuple[int, ...] = ()

    def __post_init__(self) -> None:
        if any(low >= high for low, high in pairwise(self.boundaries)):
            raise WrongArgument("boundaries of chunk ranges must increase strictly")
        if self.boundaries and not (self.boundaries[0] >= 0 and self.boundaries[-1] <= BOUNDARY_MAX):
            raise WrongArgument("boundaries of chunk ranges must be between 0 and 2^64 - 1")

    @classmethod
    def of(cls, ranges: Iterable[tuple[int, int | None]]) -> "ChunkRanges":
        """Return the union of `[start, end)` chunk ranges, given in any order.

        An end of `None` means unbounded. Empty ranges are ignored.
        """
        merged: list[tuple[int, int | None]] = []
        for start, end in sorted((r for r in ranges if r[1] is None or r[0] < r[1]), key=lambda r: r[0]):
            if merged and (merged[-1][1] is None or start <= merged[-1][1]):
                last_start, last_end = merged[-1]
                merged[-1] = (last_start, None if last_end is None or end is None else max(last_end, end))
            else:
                merged.append((start, end))
        flat = [boundary for pair in merged for boundary in pair if boundary is not None]
        return cls(tuple(flat))

    @classmethod
    def of_bytes(cls, start: int, length: int) -> "ChunkRanges":
        """Return the chunks that cover a byte range. A length of 0 is treated as 1 (spec bao B5).

        Raises:
            WrongArgument: start or length is negative.
        """
        if start < 0 or length < 0:
            raise WrongArgument("start and length of a slice must not be negative")
        end = -(-(start + max(length, 1)) // CHUNK_BYTES)
        return cls.of([(start // CHUNK_BYTES, end)])

    def ranges(self) -> list[tuple[int, int | None]]:
        """Return the selected `[start, end)` ranges. The last end is `None` if that range is unbounded."""
        b = self.boundaries
        return [(b[i], b[i + 1] if i + 1 < len(b) else None) for i in range(0, len(b), 2)]

    def __bool__(self) -> bool:
        return bool(self.boundaries)

    def __contains__(self, chunk: int) -> bool:
        return bool(bisect_right(self.boundaries, chunk) % 2)

    def touches(self, start: int, end: int) -> bool:
        """Return whether any chunk of the non-empty range `[start, end)` is selected."""
        place = bisect_right(self.boundaries, start)
        return bool(place % 2) or (place < len(self.boundaries) and self.boundaries[place] < end)

    def covers(self, start: int, end: int) -> bool:
        """Return whether every chunk of the non-empty range `[start, end)` is selected."""
        place = bisect_right(self.boundaries, start)
        return bool(place % 2) and (place == len(self.boundaries) or self.boundaries[place] >= end)

    def clipped(self, size: int) -> "ChunkRanges":
        """Return the selected 1 KiB chunks that exist in content of `size` bytes.

        A range past the end selects the last chunk, because verifying that chunk proves the content's size (spec bao
        C6).
        """
        chunks = chunk_count(size)
        if not self.touches(chunks, BOUNDARY_MAX + 1):
            return self
        below = [(start, chunks if end is None else min(end, chunks)) for start, end in self.ranges()]
        return ChunkRanges.of([*below, (chunks - 1, chunks)])


EVERYTHING = ChunkRanges((0,))
