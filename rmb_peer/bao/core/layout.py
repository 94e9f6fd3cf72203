"""Reordering of a hash tree's parent nodes, each of which is a pair of child hashes.

Hashing produces them level by level, but an outboard stores them in pre-order or post-order.

The nodes of a complete subtree are contiguous in both outboard orders, so they are moved as a block (spec bao C3, C4).
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from operator import itemgetter
from struct import Struct
from typing import Literal

from rmb_peer.bao.core.constants import PAIR_BYTES, Bytes
from rmb_peer.bao.core.errors import WrongArgument
from rmb_peer.bao.core.geometry import group_count, left_count, pairs_bytes, post_position, pre_position

Order = Literal["pre", "post"]
Layout = Literal["level", "pre", "post"]

BLOCK_GROUPS_MAX = 1024
"""Maximum number of leaves of a hash subtree whose inner nodes are converted to pre-order or post-order in one step.

The value is an estimate; larger steps are no faster.
"""


@cache
def _split(count: int) -> Struct:
    return Struct(f"{PAIR_BYTES}s" * count)


@cache
def _sequence(groups: int, layout: Layout) -> tuple[int, ...]:
    """Return the indices of a perfect hash tree's inner nodes, in the traversal order `layout`.

    The tree has `groups` leaves. The indices number the nodes level by level, from the bottom.
    """
    if layout == "level" or groups == 1:
        return tuple(range(groups - 1))
    found: list[int] = []

    def visit(first: int, count: int) -> None:
        if count == 1:
            return
        # In level order, the nodes over two groups come first; those over `count` groups follow all narrower ones.
        own = groups - 2 * groups // count + first // count
        if layout == "pre":
            found.append(own)
        visit(first, count // 2)
        visit(first + count // 2, count // 2)
        if layout == "post":
            found.append(own)

    visit(0, groups)
    return tuple(found)


@cache
def _mover(groups: int, source: Layout, target: Layout) -> Callable[[tuple[bytes, ...]], tuple[bytes, ...]]:
    place = {index: position for position, index in enumerate(_sequence(groups, source))}
    return itemgetter(*(place[index] for index in _sequence(groups, target)))


def reordered(pairs: Bytes, source: Layout, target: Layout) -> bytes:
    """Convert the inner nodes of a perfect binary hash tree between traversal orders: pre-order, post-order or level by
    level.

    Args:
        pairs: `2^n - 1` parent nodes.
        source: their current order.
        target: the required order.
    """
    count = len(pairs) // PAIR_BYTES
    if count < 2 or source == target:
        return bytes(pairs)
    return b"".join(_mover(count + 1, source, target)(_split(count).unpack(pairs)))


@dataclass(frozen=True, slots=True)
class PairBlock:
    """Inner nodes of a BLAKE3 hash tree that are stored next to each other.

    A block holds either all inner nodes of a perfect subtree, or only the top node of any subtree. Each node is the
    pair of its children's hashes.

    Attributes:
        first: index of the subtree's first chunk group.
        end: index after its last group.
        pairs: the nodes, in level order if there are several.
    """

    first: int
    end: int
    pairs: bytes

    def in_order(self, order: Order) -> bytes:
        """Return the bytes of these parent nodes, arranged in pre-order or post-order as `order` says."""
        return reordered(self.pairs, "level", order)

    def offset(self, order: Order, groups: int) -> int:
        """Return the byte offset of this block in a stored hash tree (outboard), not counting any size header.

        `order` is the order of the stored nodes. `groups` is the number of leaves of the whole tree.
        """
        if order == "pre":
            return PAIR_BYTES * pre_position(self.first, self.end, groups)
        return PAIR_BYTES * (post_position(self.first, self.end) + 1) - len(self.pairs)


def blocks(groups: int) -> Iterator[tuple[int, int, bool]]:
    """Split the inner nodes of a hash tree into blocks, and yield the blocks in pre-order.

    The tree has `groups` leaves (chunk groups). The nodes of one block are adjacent in the stored tree (outboard).

    Yields:
        `(first, end, whole)` for each block. The block's subtree covers the leaves `[first, end)`. If `whole` is true,
        the block has all inner nodes of that subtree; otherwise only the top one.
    """
    stack = [(0, groups)]
    while stack:
        first, end = stack.pop()
        count = end - first
        whole = count & (count - 1) == 0 and count <= BLOCK_GROUPS_MAX
        if count > 1:
            yield first, end, whole
        if not whole:
            middle = first + left_count(count)
            stack += [(middle, end), (first, middle)]


def converted(pairs: Bytes, size: int, chunk_log: int, source: Order, target: Order) -> bytearray:
    """Convert a stored hash tree (outboard) without a size header between pre-order and post-order.

    Args:
        pairs: the outboard.
        size: the content size in bytes.
        chunk_log: log2 of the chunks per group.
        source: its current order.
        target: the required order.

    Returns:
        a new outboard, which is not copied to `bytes` because it can be large.

    Raises:
        WrongArgument: the outboard's length does not match the content size.
    """
    if len(pairs) != pairs_bytes(size, chunk_log):
        raise WrongArgument(f"an outboard for {size} bytes has {pairs_bytes(size, chunk_log)} bytes, not {len(pairs)}")
    groups = group_count(size, chunk_log)
    view = memoryview(pairs)
    result = bytearray(len(pairs))
    for first, end, whole in blocks(groups):
        length = PAIR_BYTES * (end - first - 1 if whole else 1)
        place = PairBlock(first, end, bytes(length))
        start = place.offset(source, groups)
        moved = reordered(view[start : start + length], source, target)
        start = place.offset(target, groups)
        result[start : start + length] = moved
    return result
