"""Incremental decoder that verifies a bao encoding (content interleaved with its hashes) and yields the content (spec
bao B3, B5, C8).

The encoding may cover the whole content, one byte range (a slice) or several ranges, with any number of chunks per tree
leaf. Content is yielded only after verification, so everything yielded before a failure is correct. It buffers at most
one incomplete leaf or parent node.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from rmb_peer.bao.core.constants import BATCH_CHUNKS, CV_BYTES, Bytes
from rmb_peer.bao.core.errors import Damage, VerificationFailed, WrongArgument, failure
from rmb_peer.bao.core.geometry import HEADER_BYTES, checked_chunk_log, checked_root, checked_size, group_bytes
from rmb_peer.bao.core.hashing import subtree_levels
from rmb_peer.bao.core.interleaving import parted
from rmb_peer.bao.core.layout import PairBlock, reordered
from rmb_peer.bao.core.selection import EVERYTHING, ChunkRanges
from rmb_peer.bao.core.walk import Node, Walk


@dataclass(frozen=True, slots=True)
class Proven:
    """A piece of verified content.

    Attributes:
        start: its byte offset in the whole content.
        data: the bytes.
    """

    start: int
    data: bytes


class Decoder:
    """Streaming verifier and decoder of a Bao encoding that arrives in pieces of any size.

    Args:
        root: the trusted hash of the whole content.
        chunk_log: log2 of the chunks per group in the encoding.
        selection: the chunks that were requested.
        size: the claimed content size, if the encoding has no size header.
        window: yield only bytes `[start, end)` of the content; whole chunks are still verified.
        with_pairs: also yield the verified parent nodes above group level, for an outboard.

    Raises:
        WrongArgument: an argument is out of range.
    """

    def __init__(
        self,
        root: bytes,
        *,
        chunk_log: int = 0,
        selection: ChunkRanges = EVERYTHING,
        size: int | None = None,
        window: tuple[int, int] | None = None,
        with_pairs: bool = False,
    ) -> None:
        self._root = checked_root(root)
        self._chunk_log = checked_chunk_log(chunk_log)
        self._selection = selection
        if window is not None and not 0 <= window[0] <= window[1]:
            raise WrongArgument("a window must satisfy 0 <= start <= end")
        self._window = window
        self._with_pairs = with_pairs
        self._held = bytearray()
        self._walk = None if size is None else self._begin(checked_size(size))
        self._failed: VerificationFailed | None = None

    def _begin(self, size: int) -> Walk:
        return Walk(self._root, size, self._chunk_log, self._selection)

    @property
    def done(self) -> bool:
        """Whether the whole encoding has been verified. Any further input is ignored (spec bao B3, rule 6)."""
        return self._walk is not None and self._walk.node is None

    @property
    def size(self) -> int | None:
        """The content size, or None while it is unproven: only verifying the last chunk proves it (spec bao B3, rule
        5).
        """
        return self._walk.size if self._walk is not None and self._walk.last_chunk_seen else None

    def feed(self, data: Bytes) -> Iterator[Proven | PairBlock]:
        """Verify and decode the next bytes of a Bao encoding (content interleaved with its hashes). Exhaust the
        iterator before the next call.

        Yields:
            newly verified content, and parent nodes if requested, in order.

        Raises:
            HashMismatch: an item is corrupt. Everything yielded before it is correct, and decoding cannot continue.
        """
        if self._failed is not None:
            raise self._failed
        view = memoryview(data).cast("B")
        position = 0
        while True:
            if self._walk is None:
                position = self._fill(view, position, HEADER_BYTES)
                if len(self._held) < HEADER_BYTES:
                    return
                self._walk = self._begin(int.from_bytes(self._take(), "little"))
            node = self._walk.node
            if node is None:
                return
            if not self._held:
                batch = self._walk.batch_bytes(node, BATCH_CHUNKS)
                if batch is not None and batch <= len(view) - position:
                    proven = self._batch(node, view[position : position + batch])
                    if proven is not None:
                        position += batch
                        self._walk.passed_whole(node)
                        yield from proven
                        continue
                if node.item_bytes <= len(view) - position:
                    item: Bytes = view[position : position + node.item_bytes]
                    position += node.item_bytes
                    yield from self._item(self._walk, node, item)
                    continue
            position = self._fill(view, position, node.item_bytes)
            if len(self._held) < node.item_bytes:
                return
            yield from self._item(self._walk, node, self._take())

    def finish(self) -> None:
        """Signal the end of the input, and check that the encoding was complete.

        Raises:
            Truncated: items are missing.
            HashMismatch: decoding failed earlier, or empty content does not match the root hash.
        """
        for _ in self.feed(b""):  # an empty leaf needs no bytes, and must still be checked (B3, rule 4)
            raise AssertionError("empty input produced content")
        if not self.done:
            node = self._walk.node if self._walk is not None else None
            self._failed = failure(Damage("truncated", "header") if node is None else node.damage("truncated"))
            raise self._failed

    def _fill(self, view: memoryview, position: int, wanted: int) -> int:
        """Copy input from `view`, starting at `position`, into the decoder's buffer until that holds `wanted` bytes or
        the input ends.

        Return the position after the copied bytes.
        """
        end = min(len(view), position + wanted - len(self._held))
        self._held += view[position:end]
        return end

    def _take(self) -> bytes:
        taken = bytes(self._held)
        self._held = bytearray()
        return taken

    def _item(self, walk: Walk, node: Node, item: Bytes) -> Iterator[Proven | PairBlock]:
        if not node.matches(item):
            self._failed = failure(node.damage("hash mismatch"))
            raise self._failed
        if node.is_leaf:
            walk.passed_whole(node)
            yield from self._released(node.start, item)
            return
        walk.passed_pair(node, item)
        group = 1 << self._chunk_log
        if self._with_pairs and node.chunks > group:
            yield PairBlock(node.first // group, -(-(node.first + node.chunks) // group), bytes(item))

    def _batch(self, node: Node, encoding: memoryview) -> list[Proven | PairBlock] | None:
        """Verify a complete subtree in one hashing call, by recomputing its parent nodes from its content.

        Returns:
            the verified content, preceded by the parent nodes if those were requested; `None` on any mismatch, which
            the caller then locates node by node.
        """
        groups = node.chunks >> self._chunk_log
        pairs, content = parted(encoding, groups, group_bytes(self._chunk_log))
        levels = subtree_levels(content, node.first, self._chunk_log)
        if levels[-CV_BYTES:] != node.cv or reordered(levels[:-CV_BYTES], "level", "pre") != pairs:
            return None
        proven: list[Proven | PairBlock] = []
        if self._with_pairs:
            first = node.first >> self._chunk_log
            proven.append(PairBlock(first, first + groups, levels[:-CV_BYTES]))
        return proven + list(self._released(node.start, content))

    def _released(self, start: int, data: Bytes) -> Iterator[Proven]:
        """Yield the part of verified `data`, at offset `start`, that lies within the byte range that the caller
        requested.
        """
        end = start + len(data)
        low, high = (start, end) if self._window is None else (max(start, self._window[0]), min(end, self._window[1]))
        if low < high:
            yield Proven(low, bytes(data[low - start : high - start]))
