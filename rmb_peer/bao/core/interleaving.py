"""Interleaves the hashes and the content of a perfect binary subtree of a Bao hash tree, and separates them again.

The interleaved form is called the combined encoding (spec bao B1, C7).
"""

from functools import cache

from rmb_peer.bao.core.constants import PAIR_BYTES, Bytes


@cache
def _kinds(groups: int) -> tuple[bool, ...]:
    """Return one flag for each node of a perfect binary tree with `groups` leaves, in pre-order: true for a parent,
    false for a leaf.
    """
    if groups == 1:
        return (False,)
    half = _kinds(groups // 2)
    return (True, *half, *half)


@cache
def _cuts(groups: int, group_bytes: int) -> tuple[tuple[slice, ...], tuple[slice, ...]]:
    """Return where the hashes and where the content lie in the interleaved Bao encoding of a perfect binary hash tree.

    The tree has `groups` leaves of `group_bytes` each. The result is the slices of its parent nodes, and the slices of
    its leaves.
    """
    pairs: list[slice] = []
    leaves: list[slice] = []
    position = 0
    for is_pair in _kinds(groups):
        length = PAIR_BYTES if is_pair else group_bytes
        (pairs if is_pair else leaves).append(slice(position, position + length))
        position += length
    return tuple(pairs), tuple(leaves)


def parted(encoding: memoryview, groups: int, group_bytes: int) -> tuple[bytes, bytes]:
    """Split the interleaved Bao encoding of a perfect binary hash tree into its hashes (in pre-order) and its content.

    The tree has `groups` leaves of `group_bytes` each.
    """
    pairs, leaves = _cuts(groups, group_bytes)
    return b"".join([encoding[cut] for cut in pairs]), b"".join([encoding[cut] for cut in leaves])


def interleaved(pairs: Bytes, content: Bytes, groups: int, group_bytes: int) -> bytes:
    """Return the Bao encoding of a perfect binary hash tree: its hashes and its content, interleaved in pre-order.

    Args:
        pairs: the two child hashes of each parent node, in pre-order.
        content: all content that the tree covers.
        groups: number of leaves (chunk groups), a power of two.
        group_bytes: size of each leaf.
    """
    pair_view = memoryview(pairs)
    content_view = memoryview(content)
    items = []
    pair_at = 0
    leaf_at = 0
    for is_pair in _kinds(groups):
        if is_pair:
            items.append(pair_view[pair_at : pair_at + PAIR_BYTES])
            pair_at += PAIR_BYTES
        else:
            items.append(content_view[leaf_at : leaf_at + group_bytes])
            leaf_at += group_bytes
    return b"".join(items)
