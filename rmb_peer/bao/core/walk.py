"""Pre-order traversal of the part of a hash tree that covers the requested chunks.

A bao encoding lists hashes and content in this order (spec bao B5, C7).

It is used both to write an encoding from a stored file and to decode one. Both check every node against the hash
(chaining value, CV) that its parent specifies.
"""

from typing import NamedTuple

from rmb_peer.bao.core.constants import CHUNK_BYTES, CV_BYTES, PAIR_BYTES, Bytes
from rmb_peer.bao.core.errors import Damage, Kind
from rmb_peer.bao.core.geometry import chunk_count, is_complete, left_count, node_number, span, subtree_bytes
from rmb_peer.bao.core.hashing import parent_cv, subtree_cv
from rmb_peer.bao.core.selection import ChunkRanges


class Node(NamedTuple):
    """A subtree of a bao hash tree that covers at least one of the requested chunks of content.

    Attributes:
        first: index of its first chunk.
        chunks: its number of chunks.
        cv: its expected hash (chaining value).
        is_root: whether it is the whole tree.
        is_leaf: whether the encoding holds its content next, rather than the hashes of its two children.
        start: byte offset of its content.
        length: bytes of its content, assuming the claimed size.
    """

    first: int
    chunks: int
    cv: bytes
    is_root: bool
    is_leaf: bool
    start: int
    length: int

    @property
    def item_bytes(self) -> int:
        """The number of bytes that this node contributes to the encoding: its content for a leaf, 64 for a parent."""
        return self.length if self.is_leaf else PAIR_BYTES

    def damage(self, kind: Kind) -> Damage:
        """Return a `Damage` report for this node: a hash mismatch or a truncation, as `kind` says (spec bao D)."""
        number = self.first if self.is_leaf else node_number(self.first, self.chunks)
        return Damage(kind, "leaf" if self.is_leaf else "parent", self.start, self.length, number)

    def matches(self, item: Bytes) -> bool:
        """Return whether `item` has the hash expected of this hash tree node.

        `item` is the content bytes for a leaf, and the two child hashes for a parent.
        """
        if self.is_leaf:
            return subtree_cv(item, self.first, self.is_root) == self.cv
        return parent_cv(item, self.is_root) == self.cv


class Walk:
    """State of a pre-order traversal of the selected part of a hash tree.

    Args:
        root: the trusted root hash.
        size: the claimed content size.
        chunk_log: log2 of the chunks per group.
        selection: the requested chunks, not yet clipped to the size.
    """

    def __init__(self, root: bytes, size: int, chunk_log: int, selection: ChunkRanges) -> None:
        self.size = size
        self._chunk_log = chunk_log
        self._selection = selection.clipped(size)
        self._stack: list[tuple[int, int, bytes]] = []
        chunks = chunk_count(size)
        self._chunks = chunks
        self.last_chunk_seen = False
        """Whether the last 1 KiB chunk of the content has been verified, which also proves the claimed content size
        (spec bao B3, rule 5).
        """
        if self._selection:
            self._stack.append((0, chunks, root))

    @property
    def node(self) -> Node | None:
        """The next node to visit in the pre-order traversal of the hash tree, or `None` if no node is left."""
        while self._stack:
            first, count, cv = self._stack[-1]
            if self._selection.touches(first, first + count):
                start, length = span(first, count, self.size)
                is_leaf = count == 1 or (count <= 1 << self._chunk_log and self._selection.covers(first, first + count))
                return Node(first, count, cv, count == self._chunks, is_leaf, start, length)
            self._stack.pop()
        return None

    def passed_pair(self, node: Node, pair: Bytes) -> None:
        """Continue the traversal of the hash tree with the two children of `node`, the current node.

        `pair` holds their verified hashes.
        """
        self._stack.pop()
        left = left_count(node.chunks)
        self._stack.append((node.first + left, node.chunks - left, bytes(pair[CV_BYTES:])))
        self._stack.append((node.first, left, bytes(pair[:CV_BYTES])))

    def passed_whole(self, node: Node) -> None:
        """Advance the traversal past the current node, `node`, and skip its children.

        Call this when the node's whole subtree has been verified.
        """
        self._stack.pop()
        self.last_chunk_seen |= node.first + node.chunks == self._chunks

    def batch_bytes(self, node: Node, chunks_max: int) -> int | None:
        """Return the encoded size of the subtree `node` in bytes, or `None` if one hashing call cannot verify it.

        The size includes both hashes and content. One call can verify only a perfect binary subtree with several
        full-size leaves. The subtree must not be the root, and may have at most `chunks_max` 1 KiB chunks. All its
        chunks must be requested.
        """
        if (
            node.is_leaf
            or node.is_root
            or not 1 << self._chunk_log < node.chunks <= chunks_max
            or not is_complete(node.chunks)
            or node.length != node.chunks * CHUNK_BYTES
            or not self._selection.covers(node.first, node.first + node.chunks)
        ):
            return None
        return subtree_bytes(node.length, self._chunk_log)
