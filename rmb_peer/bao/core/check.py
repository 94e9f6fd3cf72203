"""Verification of stored content against its hash tree (outboard), to find intact and damaged ranges (spec bao C9).

The tree is checked from the root down, and split into subtrees small enough to hash in one call. Each subtree carries
its expected hash, so subtrees can be checked in any thread and in any order.
"""

from bisect import insort
from collections.abc import Iterator
from dataclasses import dataclass

from rmb_peer.bao.core.constants import BATCH_CHUNKS, CHUNK_BYTES, CV_BYTES, PAIR_BYTES
from rmb_peer.bao.core.errors import Damage, Kind
from rmb_peer.bao.core.geometry import (
    checked_root,
    chunk_count,
    group_bytes,
    is_complete,
    left_count,
    node_number,
    span,
)
from rmb_peer.bao.core.hashing import parent_cv, subtree_cv, subtree_levels
from rmb_peer.bao.core.layout import reordered
from rmb_peer.bao.core.selection import ChunkRanges
from rmb_peer.bao.core.store import Store

BAD_RANGES_MAX = 2**16
"""Maximum number of damaged ranges in one report, which bounds its memory. The value is an estimate."""


@dataclass(frozen=True, slots=True)
class Subtree:
    """A subtree of the hash tree: a range of the content, with the hash that this range must have.

    Attributes:
        first: index of its first leaf. A leaf covers a fixed number of 1 KiB chunks of content.
        end: index after its last leaf.
        cv: its expected hash, which BLAKE3 calls a chaining value.
    """

    first: int
    end: int
    cv: bytes


@dataclass(frozen=True, slots=True)
class Finding:
    """The verification result for one subtree.

    Attributes:
        subtree: the subtree that was checked.
        damage: `None` if it is intact; otherwise what failed verification: the stored hashes of its two children, or
            the content of a leaf.
    """

    subtree: Subtree
    damage: Damage | None


class Check:
    """Verifier of stored content and its hash tree against a root hash.

    Args:
        store: the content and the parent nodes.
        root: the trusted root hash.

    Raises:
        WrongArgument: the root hash has the wrong length.
    """

    def __init__(self, store: Store, root: bytes) -> None:
        self.store = store
        self.whole = Subtree(0, store.groups, checked_root(root))
        self.batch_groups = max(1, BATCH_CHUNKS >> store.chunk_log)

    def units(self, start: Subtree | None = None) -> Iterator[Subtree | Finding]:
        """Split the hash tree into subtrees that are small enough to hash in one call, in content order.

        Args:
            start: the subtree to split; the whole tree by default.

        Yields:
            a subtree to verify with `run`, or a damage report for a corrupt tree node above those subtrees.
        """
        stack = [start or self.whole]
        while stack:
            subtree = stack.pop()
            if subtree.end - subtree.first <= self.batch_groups:
                yield subtree
                continue
            pair = self.right_pair(subtree)
            if isinstance(pair, Damage):
                yield Finding(subtree, pair)
            else:
                stack += reversed(children(subtree, pair))

    def run(self, unit: Subtree) -> list[Finding]:
        """Verify the content and hashes of one subtree of the hash tree, as yielded by `units`.

        Returns:
            the results (intact or damaged) for the parts of the subtree, in content order. Two intact siblings are
            merged into one result for their parent.
        """
        groups = unit.end - unit.first
        if groups == 1:
            return [Finding(unit, self._leaf_damage(unit))]
        if self._is_proven_at_once(unit):
            return [Finding(unit, None)]
        pair = self.right_pair(unit)
        if isinstance(pair, Damage):
            return [Finding(unit, pair)]
        left, right = children(unit, pair)
        findings = self.run(left) + self.run(right)
        return [Finding(unit, None)] if all(finding.damage is None for finding in findings) else findings

    def findings(self, start: Subtree | None = None) -> Iterator[Finding]:
        """Verify the content against the whole hash tree, or only its subtree `start`.

        Yield a result (intact or damaged) for each part, in content order.
        """
        for unit in self.units(start):
            if isinstance(unit, Finding):
                yield unit
            else:
                yield from self.run(unit)

    def edge(self, last: bool) -> Damage | None:
        """Verify the hashes from the root of the hash tree down to the first block of content, or to the last if
        `last`. Return a description of the first mismatch, or `None` if all match.

        Verifying the last leaf also proves the content size.
        """
        subtree = self.whole
        while subtree.end - subtree.first > 1:
            pair = self.right_pair(subtree)
            if isinstance(pair, Damage):
                return pair
            subtree = children(subtree, pair)[last]
        return self._leaf_damage(subtree)

    def is_root(self, subtree: Subtree) -> bool:
        """Return whether `subtree` covers all of the content, so that its hash is the root hash."""
        return subtree.end - subtree.first == self.store.groups

    def span(self, subtree: Subtree) -> tuple[int, int]:
        """Return the byte offset and length of the content that a subtree of the hash tree covers."""
        first, count = self._chunks(subtree)
        return span(first, count, self.store.size)

    def _chunks(self, subtree: Subtree) -> tuple[int, int]:
        first = subtree.first << self.store.chunk_log
        end = min(subtree.end << self.store.chunk_log, chunk_count(self.store.size))
        return first, end - first

    def right_pair(self, subtree: Subtree) -> bytes | Damage:
        """Return the stored hashes of a subtree's two children, if together they produce the subtree's expected hash.

        Otherwise return a `Damage` that describes the mismatch.
        """
        pair = self.store.pair(subtree.first, subtree.end)
        if len(pair) == PAIR_BYTES and parent_cv(pair, self.is_root(subtree)) == subtree.cv:
            return pair
        first, count = self._chunks(subtree)
        start, length = span(first, count, self.store.size)
        kind: Kind = "truncated" if len(pair) < PAIR_BYTES else "hash mismatch"
        return Damage(kind, "parent", start, length, node_number(first, count))

    def _leaf_damage(self, group: Subtree) -> Damage | None:
        start, length = self.span(group)
        content = self.store.content(start, length)
        first = group.first << self.store.chunk_log
        if len(content) < length:
            return Damage("truncated", "leaf", start, length, first)
        if subtree_cv(content, first, self.is_root(group)) != group.cv:
            return Damage("hash mismatch", "leaf", start, length, first)
        return None

    def _is_proven_at_once(self, unit: Subtree) -> bool:
        """Try to verify a subtree's content and stored parent nodes with one hashing call; return whether they match.

        False does not always mean damage. It is also returned if this fast path does not apply: for the root, or for a
        subtree that is not a perfect binary tree of full-size leaves.
        """
        groups = unit.end - unit.first
        log = self.store.chunk_log
        size = group_bytes(log)
        if self.is_root(unit) or not is_complete(groups) or unit.end * size > self.store.size:
            return False
        pairs, content = self.store.block(unit.first, groups)
        if len(content) < groups * size:
            return False
        levels = subtree_levels(content, unit.first << log, log)
        return levels[-CV_BYTES:] == unit.cv and reordered(levels[:-CV_BYTES], "level", "pre") == pairs


def children(subtree: Subtree, pair: bytes) -> tuple[Subtree, Subtree]:
    """Split a subtree of the hash tree into its left and right children; `pair` holds their two expected hashes."""
    middle = subtree.first + left_count(subtree.end - subtree.first)
    return Subtree(subtree.first, middle, pair[:CV_BYTES]), Subtree(middle, subtree.end, pair[CV_BYTES:])


@dataclass(frozen=True, slots=True)
class BadRange:
    """A range of consecutive chunks that failed verification.

    Attributes:
        first: index of the first chunk.
        end: index after the last chunk.
        damage: the first failure found in the range.
    """

    first: int
    end: int
    damage: Damage


class Report:
    """Summary of a verification of content against its hash tree, as intact and damaged ranges. The results for the
    subtrees may be added in any order.

    Args:
        check: the verifier that produces the results.
        bad_ranges_max: number of damaged ranges at which the report is full and ignores further results.
    """

    def __init__(self, check: Check, bad_ranges_max: int = BAD_RANGES_MAX) -> None:
        self._check = check
        self._limit = bad_ranges_max
        self._bad: list[BadRange] = []
        self._taken = 0

    def add(self, finding: Finding) -> None:
        """Add the verification result of one part of the content, unless the report already lists its maximum number of
        damaged ranges.
        """
        if self.is_full:
            return
        start, length = self._check.span(finding.subtree)
        self._taken += length
        if finding.damage is None:
            return
        first = start // CHUNK_BYTES
        bad = BadRange(first, first + chunk_count(length), finding.damage)
        last = self._bad[-1] if self._bad else None
        if last is not None and last.end == bad.first:
            self._bad[-1] = BadRange(last.first, bad.end, last.damage)
        else:
            insort(self._bad, bad, key=lambda r: r.first)

    @property
    def is_full(self) -> bool:
        """Whether the report has reached its maximum number of damaged ranges."""
        return len(self._bad) >= self._limit

    @property
    def is_good(self) -> bool:
        """Whether all content has been checked and matches its hashes, which also proves the claimed content size."""
        return not self._bad and self._taken == self._check.store.size

    @property
    def bad(self) -> list[BadRange]:
        """The damaged ranges, in content order."""
        return list(self._bad)

    @property
    def good(self) -> ChunkRanges:
        """The ranges of 1 KiB chunks of the content that match their hashes.

        Valid only after the results for all subtrees have been added (spec bao C9).
        """
        chunks = chunk_count(self._check.store.size)
        edges = [0, *(edge for bad in self._bad for edge in (bad.first, bad.end)), chunks]
        return ChunkRanges.of(zip(edges[::2], edges[1::2], strict=True))
