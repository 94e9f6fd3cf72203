"""Builds the Bao encoding of all or part of some stored content (spec bao B1, B5, C7, validated form).

An encoding interleaves content with the hashes that verify it. Every node of the hash tree is verified before it is
yielded. So the encoding of damaged content ends early and never contains corrupt data. The caller gets an exception
that identifies the damage.
"""

from collections.abc import Iterator

from rmb_peer.bao.core.constants import BATCH_CHUNKS, CHUNK_BYTES, CV_BYTES, Bytes
from rmb_peer.bao.core.errors import Damage, failure
from rmb_peer.bao.core.geometry import HEADER_BYTES, checked_chunk_log, checked_root, chunk_count, group_bytes, span
from rmb_peer.bao.core.hashing import inner_pair, subtree_levels, subtree_rows
from rmb_peer.bao.core.interleaving import interleaved
from rmb_peer.bao.core.layout import reordered
from rmb_peer.bao.core.selection import EVERYTHING, ChunkRanges
from rmb_peer.bao.core.store import Store
from rmb_peer.bao.core.walk import Node, Walk


def extract(
    store: Store,
    root: bytes,
    selection: ChunkRanges = EVERYTHING,
    *,
    chunk_log: int | None = None,
    header: bool = True,
) -> Iterator[bytes]:
    """Yield the verified Bao encoding of the selected chunks of stored content.

    Args:
        store: the content and the parent nodes.
        root: the trusted root hash.
        selection: the chunks to include.
        chunk_log: log2 of the chunks per group in the encoding; the store's by default. With 0, the chunks of one byte
            range give a slice (B5), and all chunks give a combined encoding (B1).
        header: whether to start with the size.

    Yields:
        pieces of the encoding.

    Raises:
        HashMismatch: the next item in the store is corrupt.
        Truncated: the next item in the store is incomplete.
        WrongArgument: an argument is out of range.
    """
    extractor = _Extractor(store)
    wire_log = store.chunk_log if chunk_log is None else checked_chunk_log(chunk_log)
    walk = Walk(checked_root(root), store.size, wire_log, selection)
    if header:
        yield store.size.to_bytes(HEADER_BYTES, "little")
    while (node := walk.node) is not None:
        if wire_log == store.chunk_log and walk.batch_bytes(node, BATCH_CHUNKS) is not None:
            batch = extractor.batch(node)
            if batch is not None:
                walk.passed_whole(node)
                yield batch
                continue
        item = extractor.item(node)
        if node.is_leaf:
            walk.passed_whole(node)
        else:
            walk.passed_pair(node, item)
        yield bytes(item)


class _Extractor:
    """A reader of the BLAKE3 hash tree of stored content, which verifies each node against its expected hash.

    A leaf holds content bytes; a parent node holds the hashes of its two children.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._group = 1 << store.chunk_log
        self._rows_of: int | None = None  # first chunk of the group whose inner pairs were computed last
        self._rows: list[bytes] = []

    def batch(self, node: Node) -> bytes | None:
        """Return the verified Bao encoding (hashes interleaved with content) of the whole hash subtree under `node`.

        The subtree must be a perfect binary tree. Return `None` if any part of it is damaged.
        """
        groups = node.chunks // self._group
        pairs, content = self._store.block(node.first // self._group, groups)
        if len(content) < node.length:
            return None
        levels = subtree_levels(content, node.first, self._store.chunk_log)
        if levels[-CV_BYTES:] != node.cv or reordered(levels[:-CV_BYTES], "level", "pre") != pairs:
            return None
        return interleaved(pairs, content, groups, group_bytes(self._store.chunk_log))

    def item(self, node: Node) -> Bytes:
        """Read, verify and return the bytes of one hash tree node: the content of a leaf, or the two child hashes of a
        parent.
        """
        if node.is_leaf:
            item: Bytes = self._content(node.start, node.length)
        elif node.chunks > self._group:
            item = self._store.pair(node.first // self._group, -(-(node.first + node.chunks) // self._group))
        else:
            return self._inner_pair(node)
        if len(item) < node.item_bytes:
            raise failure(node.damage("truncated"))
        if not node.matches(item):
            raise failure(node.damage("hash mismatch"))
        return item

    def _content(self, start: int, length: int) -> bytes:
        """Read a byte range of the content, which may span several chunk groups."""
        size = group_bytes(self._store.chunk_log)
        pieces = []
        position = start
        while position < start + length:
            end = min((position // size + 1) * size, start + length)
            pieces.append(self._store.content(position, end - position))
            position = end
        return b"".join(pieces)

    def _inner_pair(self, node: Node) -> bytes:
        """Return the two child hashes of a hash tree node that lies within one chunk group.

        Such nodes are not stored. The hashes are therefore recomputed from the content, and then verified.
        """
        first = node.first // self._group * self._group
        chunks = min(self._group, chunk_count(self._store.size) - first)
        start, length = span(first, chunks, self._store.size)
        if self._rows_of != first:
            content = self._store.content(start, length)
            if len(content) < length:
                raise failure(Damage("truncated", "leaf", start, length, first))
            self._rows_of, self._rows = first, subtree_rows(content, start // CHUNK_BYTES)
        pair = inner_pair(self._rows, node.first - first, node.chunks)
        if not node.matches(pair):
            raise failure(Damage("hash mismatch", "leaf", start, length, first))
        return pair
