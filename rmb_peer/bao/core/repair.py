"""Plans the repair of a file and its stored hash tree (outboard): which tree nodes can be recomputed, and which content
must be fetched again.

An inner node can be recomputed from its children or from the content under it. So most damaged nodes can be repaired
locally, and only content must come from elsewhere. Every node in a plan has been verified against the root hash.
"""

from dataclasses import dataclass, field
from itertools import product

from rmb_peer.bao.core.check import Check, Finding, Subtree, children
from rmb_peer.bao.core.constants import CHUNK_BYTES, PAIR_BYTES
from rmb_peer.bao.core.encoder import OutboardEncoder
from rmb_peer.bao.core.geometry import chunk_count
from rmb_peer.bao.core.hashing import parent_cv, subtree_cv
from rmb_peer.bao.core.layout import PairBlock
from rmb_peer.bao.core.selection import ChunkRanges
from rmb_peer.bao.core.store import Read

_READ_BYTES = 2**20
"""Bytes of content that are read at a time to recompute a damaged part of the hash tree."""


@dataclass(slots=True)
class Plan:
    """The steps needed to repair stored content and its outboard.

    Attributes:
        pairs: verified parent nodes to write into the outboard.
        missing: subtrees whose content must be fetched again, with their expected hashes.
    """

    pairs: list[PairBlock] = field(default_factory=list)
    missing: list[Subtree] = field(default_factory=list)

    def selection(self, check: Check) -> ChunkRanges:
        """Return the ranges of 1 KiB content chunks that cannot be repaired locally and must be downloaded again."""
        ranges = []
        for subtree in self.missing:
            start, length = check.span(subtree)
            ranges.append((start // CHUNK_BYTES, start // CHUNK_BYTES + chunk_count(length)))
        return ChunkRanges.of(ranges)

    def fetch_bytes(self, check: Check) -> int:
        """Return the number of content bytes that cannot be repaired locally and must be downloaded again."""
        return sum(check.span(subtree)[1] for subtree in self.missing)


class Planner:
    """Builder of the plan for repairing a file and its hash tree, from the verification result of each subtree.

    Args:
        check: the verifier that produced the results. The damaged parts of its stored data are read again.
    """

    def __init__(self, check: Check) -> None:
        self._check = check
        self.plan = Plan()

    def add(self, finding: Finding) -> None:
        """Add to the plan the steps that repair one subtree, given its verification result.

        Any order of calls works.
        """
        todo = [finding]
        while todo:
            found = todo.pop()
            if found.damage is None:
                continue
            if found.damage.item == "leaf":
                self.plan.missing.append(found.subtree)
            else:
                todo += reversed(self._heal(found.subtree))

    def _heal(self, subtree: Subtree) -> list[Finding]:
        """Plan the repair of the damaged parent node at the top of `subtree`.

        If the node can be rebuilt from its children's hashes, verify the children and return their results. Otherwise
        plan to recompute the subtree from its content or to fetch it again, and return an empty list.
        """
        pair = self._guessed_pair(subtree)
        if pair is not None:
            self.plan.pairs.append(PairBlock(subtree.first, subtree.end, pair))
            return [finding for child in children(subtree, pair) for finding in self._check.findings(child)]
        blocks = proven_blocks(self._check, subtree, self._check.store.content)
        if blocks is None:
            self.plan.missing.append(subtree)
        else:
            self.plan.pairs += [block for block in blocks if self._differs(block)]
        return []

    def _guessed_pair(self, subtree: Subtree) -> bytes | None:
        """Try to rebuild the damaged hash tree node at the top of `subtree`.

        A node consists of its two children's hashes. For each child, both the stored and the recomputed hash are tried.
        Return the combination that gives the subtree's expected hash, or None.
        """
        stored = self._check.store.pair(subtree.first, subtree.end)
        if len(stored) < PAIR_BYTES:
            stored = bytes(PAIR_BYTES)
        candidates = [{child.cv, self._own_cv(child) or child.cv} for child in children(subtree, stored)]
        for left, right in product(*candidates):
            if parent_cv(left + right, self._check.is_root(subtree)) == subtree.cv:
                return left + right
        return None

    def _own_cv(self, child: Subtree) -> bytes | None:
        """Recompute the hash of the hash tree node `child` from unverified stored data: the hashes of its two children,
        or its content if it is a leaf.

        Return None if the stored data is truncated.
        """
        store = self._check.store
        if child.end - child.first > 1:
            pair = store.pair(child.first, child.end)
            return parent_cv(pair, root=False) if len(pair) == PAIR_BYTES else None
        start, length = self._check.span(child)
        content = store.content(start, length)
        return subtree_cv(content, start // CHUNK_BYTES, root=False) if len(content) == length else None

    def _differs(self, block: PairBlock) -> bool:
        """Return whether the recomputed hash tree nodes in `block` differ from the stored ones."""
        store = self._check.store
        if len(block.pairs) == PAIR_BYTES:
            return store.pair(block.first, block.end) != block.pairs
        return store.block_pairs(block.first, block.end - block.first) != block.in_order("pre")


def proven_blocks(check: Check, subtree: Subtree, content: Read) -> list[PairBlock] | None:
    """Recompute all inner nodes of a hash subtree from the content, and verify them against the subtree's expected
    hash.

    Args:
        check: the verifier, which provides the tree's layout and the BLAKE3 implementation.
        subtree: the subtree, with its expected hash.
        content: reads the content, at offsets relative to the whole blob.

    Returns:
        the inner nodes; `None` if the content is incomplete or does not match.
    """
    start, length = check.span(subtree)
    encoder = OutboardEncoder(check.store.chunk_log, start // CHUNK_BYTES)
    blocks: list[PairBlock] = []
    for position in range(start, start + length, _READ_BYTES):
        wanted = min(_READ_BYTES, start + length - position)
        piece = content(position, wanted)
        if len(piece) < wanted:
            return None
        blocks += encoder.update(piece)
    end = encoder.finish(root=check.is_root(subtree))
    return blocks + end.blocks if end.root == subtree.cv else None
