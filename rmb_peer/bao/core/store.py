"""Access to stored content and its hash tree, as a file with an outboard or as a combined encoding (spec bao B4).

A store reads three things: one parent node, a piece of content, or a whole complete subtree. It does not verify them;
`check` and `extract` do.

It reads through functions supplied by the caller. Such a function takes an offset and a length, and returns that many
bytes, or fewer only at the end.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable

from rmb_peer.bao.core.constants import PAIR_BYTES, Bytes
from rmb_peer.bao.core.errors import Damage, Truncated
from rmb_peer.bao.core.geometry import (
    HEADER_BYTES,
    checked_chunk_log,
    checked_size,
    group_bytes,
    group_count,
    left_count,
    subtree_bytes,
)
from rmb_peer.bao.core.interleaving import parted
from rmb_peer.bao.core.layout import Order, PairBlock, reordered

Read = Callable[[int, int], Bytes]


class Store(ABC):
    """Unverified random access to content and to the inner (parent) nodes of its BLAKE3 hash tree.

    Attributes:
        size: the content size as claimed, not yet verified.
        chunk_log: log2 of the number of 1 KiB chunks in a group, the piece of content that one leaf of the tree covers.
        groups: number of groups, assuming the claimed size.
    """

    def __init__(self, size: int, chunk_log: int) -> None:
        self.size = checked_size(size)
        self.chunk_log = checked_chunk_log(chunk_log)
        self.groups = group_count(size, chunk_log)

    @abstractmethod
    def pair(self, first: int, end: int) -> bytes:
        """Read one inner node of the hash tree: the two 32-byte hashes of its children.

        The node is the one that covers the leaves (chunk groups) `[first, end)`. Fewer than 64 bytes are returned if
        the data is truncated.
        """

    @abstractmethod
    def content(self, start: int, length: int) -> Bytes:
        """Read `length` bytes of content at offset `start`; fewer if the data is truncated.

        The range must lie within one chunk group, the piece of content that one leaf of the hash tree covers.
        """

    @abstractmethod
    def block(self, first: int, groups: int) -> tuple[bytes, Bytes]:
        """Read the complete hash subtree over `groups` leaves from the leaf `first` on.

        Return its inner nodes, in pre-order, and the content that it covers. Each leaf is a full-size piece of content
        (chunk group). The result is shorter if the stored data is truncated.
        """

    def block_pairs(self, first: int, groups: int) -> bytes:
        """Read the inner nodes of a perfect subtree of the hash tree, in pre-order.

        The subtree starts at leaf `first` and has `groups` leaves, each a full-size chunk group. The result is shorter
        if the stored data is truncated.
        """
        return self.block(first, groups)[0]


class OutboardStore(Store):
    """Random access to content whose hash tree is stored separately, as an outboard.

    Args:
        content: a `read(offset, length)` function over the content.
        outboard: the same for the hash tree.
        size: the claimed content size.
        chunk_log: log2 of the number of 1 KiB chunks that one leaf of the tree covers.
        order: whether the tree's inner nodes are stored in pre-order or post-order.
        pairs_at: byte offset of the first inner node: 8 if the outboard starts with a size header.
    """

    def __init__(
        self, content: Read, outboard: Read, size: int, chunk_log: int, order: Order = "pre", pairs_at: int = 0
    ) -> None:
        super().__init__(size, chunk_log)
        self._content = content
        self._outboard = outboard
        self.order = order
        self.pairs_at = pairs_at

    def position(self, block: PairBlock) -> int:
        """Return the byte offset of the inner hash tree nodes `block` in the outboard (the stored tree)."""
        return self.pairs_at + block.offset(self.order, self.groups)

    def pair(self, first: int, end: int) -> bytes:
        return bytes(self._outboard(self.position(PairBlock(first, end, bytes(PAIR_BYTES))), PAIR_BYTES))

    def content(self, start: int, length: int) -> Bytes:
        return self._content(start, length)

    def block(self, first: int, groups: int) -> tuple[bytes, Bytes]:
        size = group_bytes(self.chunk_log)
        return self.block_pairs(first, groups), self._content(first * size, groups * size)

    def block_pairs(self, first: int, groups: int) -> bytes:
        length = PAIR_BYTES * (groups - 1)
        if not length:
            return b""
        pairs = self._outboard(self.position(PairBlock(first, first + groups, bytes(length))), length)
        return reordered(pairs, self.order, "pre") if len(pairs) == length else bytes(pairs)


class CombinedStore(Store):
    """Random access to a combined encoding: one file in which content and the nodes of its hash tree are interleaved.

    Args:
        encoding: a `read(offset, length)` function over that file.
        chunk_log: log2 of the number of 1 KiB chunks that one leaf of the tree covers.

    Raises:
        Truncated: the size header at the start of the file is incomplete.
    """

    def __init__(self, encoding: Read, chunk_log: int = 0) -> None:
        super().__init__(_header(encoding), chunk_log)
        self._encoding = encoding

    def _position(self, first: int, end: int) -> int:
        """Return the byte offset of a hash subtree in the file that interleaves tree and content (spec bao B4).

        The subtree is the one that covers the leaves (chunk groups) `[first, end)`.
        """
        size = group_bytes(self.chunk_log)
        low = 0
        high = self.groups
        position = HEADER_BYTES
        while (low, high) != (first, end):
            middle = low + left_count(high - low)  # callers request only nodes that exist
            position += PAIR_BYTES
            if first < middle:
                high = middle
            else:
                position += subtree_bytes((middle - low) * size, self.chunk_log)
                low = middle
        return position

    def pair(self, first: int, end: int) -> bytes:
        return bytes(self._encoding(self._position(first, end), PAIR_BYTES))

    def content(self, start: int, length: int) -> Bytes:
        size = group_bytes(self.chunk_log)
        group = start // size
        return self._encoding(self._position(group, group + 1) + start - group * size, length)

    def block(self, first: int, groups: int) -> tuple[bytes, Bytes]:
        size = group_bytes(self.chunk_log)
        encoding = self._encoding(self._position(first, first + groups), subtree_bytes(groups * size, self.chunk_log))
        return parted(memoryview(encoding), groups, size)


def _header(read: Read) -> int:
    header = read(0, HEADER_BYTES)
    if len(header) < HEADER_BYTES:
        raise Truncated(Damage("truncated", "header"))
    return int.from_bytes(header, "little")


def bytes_reader(data: Bytes) -> Read:
    """Return a `read(offset, length)` function over bytes in memory."""
    view = memoryview(data).cast("B")
    return lambda offset, length: view[offset : offset + length]
