"""Conversion between a complete subtree's combined encoding and its parent nodes and content (spec bao B1, C7)."""

from functools import cache

from rmb_peer.bao.core.engines import Bytes
from rmb_peer.bao.core.engines.constants import PAIR_BYTES


@cache
def _kinds(groups: int) -> tuple[bool, ...]:
    """Return, for each item of a complete subtree in pre-order, whether it is a parent node rather than a leaf."""
    if groups == 1:
        return (False,)
    half = _kinds(groups // 2)
    return (True, *half, *half)


@cache
def _cuts(groups: int, group_bytes: int) -> tuple[tuple[slice, ...], tuple[slice, ...]]:
    """Return the byte slices of the parent nodes, and of the leaves, in a complete subtree's encoding."""
    pairs: list[slice] = []
    leaves: list[slice] = []
    position = 0
    for is_pair in _kinds(groups):
        length = PAIR_BYTES if is_pair else group_bytes
        (pairs if is_pair else leaves).append(slice(position, position + length))
        position += length
    return tuple(pairs), tuple(leaves)


def parted(encoding: memoryview, groups: int, group_bytes: int) -> tuple[bytes, bytes]:
    """Split the encoding of a complete subtree into its parent nodes (in pre-order) and its content."""
    pairs, leaves = _cuts(groups, group_bytes)
    return b"".join([encoding[cut] for cut in pairs]), b"".join([encoding[cut] for cut in leaves])


def interleaved(pairs: Bytes, content: Bytes, groups: int, group_bytes: int) -> bytes:
    """Interleave the parent nodes and content of a complete subtree into its combined encoding.

    Args:
        pairs: the parent nodes, in pre-order.
        content: the subtree's whole content.
        groups: number of chunk groups, a power of two.
        group_bytes: size of each group.
    """
    pair_view, content_view = memoryview(pairs), memoryview(content)
    items, pair_at, leaf_at = [], 0, 0
    for is_pair in _kinds(groups):
        if is_pair:
            items.append(pair_view[pair_at : pair_at + PAIR_BYTES])
            pair_at += PAIR_BYTES
        else:
            items.append(content_view[leaf_at : leaf_at + group_bytes])
            leaf_at += group_bytes
    return b"".join(items)
