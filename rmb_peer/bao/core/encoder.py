"""Streaming computation of an outboard and the root hash (spec bao A6, C5).

The encoder accepts pieces of any size, and holds one batch of content, plus one subtree hash (chaining value, CV) per
tree level. It yields parent nodes as soon as they are known, which is in post-order; each yielded `PairBlock` can
compute its position in pre-order too. Batches may be hashed in other threads (`subtree_levels`) and then added.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from rmb_peer.bao.core.constants import BATCH_CHUNKS, CHUNK_BYTES, CV_BYTES, PAIR_BYTES, Bytes
from rmb_peer.bao.core.errors import WrongArgument
from rmb_peer.bao.core.geometry import CHUNK_LOG_DEFAULT, HEADER_BYTES, SIZE_MAX, checked_chunk_log, group_bytes
from rmb_peer.bao.core.hashing import parent_cv, subtree_cv, subtree_levels
from rmb_peer.bao.core.layout import Order, PairBlock, converted


@dataclass(frozen=True, slots=True)
class Encoded:
    """The final result of hashing content with BLAKE3 and building its hash tree.

    Attributes:
        root: the BLAKE3 hash of the content, or its chaining value if the content is a non-root subtree.
        size: the content size in bytes.
        blocks: the parent nodes that were not yielded earlier.
    """

    root: bytes
    size: int
    blocks: list[PairBlock]


@dataclass(frozen=True, slots=True)
class _Part:
    first: int
    end: int
    cv: bytes


class OutboardEncoder:
    """Streaming BLAKE3 hasher that computes the root hash and the hash tree (outboard) of content of unknown length.

    Args:
        chunk_log: log2 of the chunks per group, 0 to 10.
        first_chunk: index of the first chunk, if the content is part of a larger blob: a multiple of the batch size, or
            of the size of the subtree being hashed.

    Raises:
        WrongArgument: `chunk_log` is out of range.
    """

    def __init__(self, chunk_log: int = CHUNK_LOG_DEFAULT, first_chunk: int = 0) -> None:
        self._chunk_log = checked_chunk_log(chunk_log)
        self._group_bytes = group_bytes(chunk_log)
        self.batch_bytes = BATCH_CHUNKS * CHUNK_BYTES
        """Bytes of content that are hashed at once."""
        self._held = bytearray()
        self._stack: list[_Part] = []
        self._first = first_chunk >> chunk_log
        self._next = self._first  # group at which the next batch begins
        self._finished = False

    @property
    def size(self) -> int:
        """The number of content bytes added so far."""
        return (self._next - self._first) * self._group_bytes + len(self._held)

    def update(self, data: Bytes) -> Iterator[PairBlock]:
        """Hash the next piece of content. Exhaust the iterator before the next call.

        Yields:
            newly completed parent nodes, in post-order.

        Raises:
            WrongArgument: `finish` was already called, or the content exceeds 2^64 - 1 bytes.
        """
        view = memoryview(data).cast("B")
        if self._finished:
            raise WrongArgument("this encoding is finished")
        if self.size + len(view) > SIZE_MAX:
            raise WrongArgument("content has at most 2^64 - 1 bytes")
        position = 0
        # A batch is hashed only when more content follows: until then it could be the root (A6).
        while len(self._held) + len(view) - position > self.batch_bytes:
            if self._held:
                taken = self.batch_bytes - len(self._held)
                self._held += view[position : position + taken]
                levels = self.batch_levels(self._held)
                self._held = bytearray()
            else:
                taken = self.batch_bytes
                levels = self.batch_levels(view[position : position + taken])
            position += taken
            yield from self.add_batch(levels)
        self._held += view[position:]

    def batch_levels(self, batch: Bytes, index: int = 0) -> bytes:
        """Hash `batch_bytes` of content, and return the hashes of its subtree, level by level, for `add_batch`.

        This does not change the encoder, and is safe to call from any thread.

        Args:
            batch: `batch_bytes` of content.
            index: number of such batches between the content already added and this one.
        """
        first_chunk = (self._next << self._chunk_log) + index * BATCH_CHUNKS
        return subtree_levels(batch, first_chunk, self._chunk_log)

    def add_batch(self, levels: bytes) -> Iterator[PairBlock]:
        """Add the next batch of content to the hash tree, and yield the tree's new inner nodes.

        `levels` holds the batch's hashes, from `batch_levels`. More content must follow this batch.

        Raises:
            WrongArgument: content passed to `update` is still buffered.
        """
        if self._held:
            raise WrongArgument("whole batches cannot follow a part of one")
        yield from self._push(levels, self.batch_bytes // self._group_bytes)

    def add_subtree(self, cv: bytes, groups: int) -> Iterator[PairBlock]:
        """Add the next part of the content by its hash, without hashing its bytes.

        A separate encoder must have computed that hash. More content must follow this part.

        Args:
            cv: the chaining value (BLAKE3 non-root hash) of the part's subtree.
            groups: its number of chunk groups (tree leaves): a power of two that divides the number of groups before
                it.

        Raises:
            WrongArgument: a partial batch from `update` is still buffered.
        """
        if self._held:
            raise WrongArgument("whole subtrees cannot follow a part of one")
        yield from self._join_equals()
        self._stack.append(_Part(self._next, self._next + groups, cv))
        self._next += groups

    def _join_equals(self) -> Iterator[PairBlock]:
        # Siblings are merged lazily, because the final merge must set the root flag.
        while len(self._stack) > 1 and _width(self._stack[-1]) == _width(self._stack[-2]):
            yield self._join(root=False)

    def _push(self, levels: bytes, groups: int) -> Iterator[PairBlock]:
        """Add a perfect subtree of `groups` leaves to the hash tree, and yield the newly known inner nodes.

        `levels` holds the subtree's hashes, level by level from its leaves. Subtrees wait on a stack until they have a
        parent. Before the new one is pushed, adjacent subtrees of equal size are joined under a parent node.
        """
        yield from self._join_equals()
        first = self._next
        self._next += groups
        if groups > 1:
            yield PairBlock(first, self._next, levels[:-CV_BYTES])
        self._stack.append(_Part(first, self._next, levels[-CV_BYTES:]))

    def _join(self, root: bool) -> PairBlock:
        right = self._stack.pop()
        left = self._stack.pop()
        pair = left.cv + right.cv
        self._stack.append(_Part(left.first, right.end, parent_cv(pair, root)))
        return PairBlock(left.first, right.end, pair)

    def finish(self, root: bool = True) -> Encoded:
        """Hash the buffered content, and return the root hash, the size and the remaining parent nodes.

        Args:
            root: whether this is the whole content, rather than a subtree of a larger blob.

        Raises:
            WrongArgument: `finish` was already called, or the last input was a batch from `add_batch`.
        """
        if self._finished:
            raise WrongArgument("this encoding is finished")
        if self._stack and not self._held:
            raise WrongArgument("more content must follow a whole batch that was added")
        size = self.size
        rest = memoryview(self._held)
        self._finished = True
        found: list[PairBlock] = []
        if not self._stack and len(rest) <= self._group_bytes:
            first_chunk = self._next << self._chunk_log
            return Encoded(subtree_cv(rest, first_chunk, root), size, found)
        whole = len(rest) // self._group_bytes
        position = 0
        while whole:
            groups = 1 << (whole.bit_length() - 1)
            piece = rest[position : position + groups * self._group_bytes]
            found += self._push(self.batch_levels(piece), groups)
            position += len(piece)
            whole -= groups
        if position < len(rest):
            cv = subtree_cv(rest[position:], self._next << self._chunk_log, root=False)
            found += self._push(cv, 1)
        if len(self._stack) == 1:  # one complete subtree, whose top was hashed without the root flag
            cv = parent_cv(found[-1].pairs[-PAIR_BYTES:], root)
            return Encoded(cv, size, found)
        while len(self._stack) > 1:
            found.append(self._join(root and len(self._stack) == 2))
        return Encoded(self._stack[0].cv, size, found)


def _width(part: _Part) -> int:
    return part.end - part.first


def encode_outboard(
    content: Bytes,
    chunk_log: int = CHUNK_LOG_DEFAULT,
    order: Order = "pre",
    *,
    with_size: bool = False,
) -> tuple[bytes, bytes]:
    """Compute the root hash and outboard of content in memory.

    Args:
        content: the content.
        chunk_log: log2 of the chunks per group.
        order: the order of the parent nodes.
        with_size: add the size, in eight bytes, before a pre-order outboard (B2) or after a post-order one (C4).

    Returns:
        root hash, outboard.
    """
    encoder = OutboardEncoder(chunk_log)
    collected = [block.in_order("post") for block in encoder.update(content)]
    end = encoder.finish()
    collected += [block.in_order("post") for block in end.blocks]
    pairs = b"".join(collected)
    if order == "pre":
        pairs = bytes(converted(pairs, end.size, chunk_log, "post", "pre"))
    size = end.size.to_bytes(HEADER_BYTES, "little") if with_size else b""
    return end.root, size + pairs if order == "pre" else pairs + size
