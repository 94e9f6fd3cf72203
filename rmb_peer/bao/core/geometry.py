"""Hash tree arithmetic: sizes and positions of chunks, groups and nodes (spec bao A5, B1, C1 to C4).

Depending on the function, a subtree is given by its first chunk and chunk count, or by its groups `[first, end)`.
"""

from rmb_peer.bao.core.constants import CHUNK_BYTES, CV_BYTES, PAIR_BYTES
from rmb_peer.bao.core.errors import WrongArgument

HEADER_BYTES = 8

SIZE_MAX = 2**64 - 1
"""Maximum content size in bytes: the largest value of a Bao encoding's 8-byte size header (spec bao B1)."""

CHUNK_LOG_MAX = 10
"""Largest supported `chunk_log`, the log2 of the number of 1 KiB chunks in one leaf of the hash tree.

It gives leaves of 1 MiB.
"""

CHUNK_LOG_DEFAULT = 4
"""Default `chunk_log`, the log2 of the number of 1 KiB chunks that are verified together as a group.

It gives groups of 16 KiB, as in the programs iroh-blobs and rhio (spec bao C1).
"""


def checked_size(size: int) -> int:
    """Validate a content size and return it.

    Raises:
        WrongArgument: the size is not between 0 and 2^64 - 1.
    """
    if not 0 <= size <= SIZE_MAX:
        raise WrongArgument(f"size {size} is not between 0 and 2^64 - 1")
    return size


def checked_chunk_log(chunk_log: int) -> int:
    """Validate a `chunk_log` (log2 of the number of 1 KiB chunks in one leaf of the hash tree) and return it.

    Raises:
        WrongArgument: it is not between 0 and 10.
    """
    if not 0 <= chunk_log <= CHUNK_LOG_MAX:
        raise WrongArgument(f"chunk log {chunk_log} is not between 0 and {CHUNK_LOG_MAX}")
    return chunk_log


def checked_root(root: bytes) -> bytes:
    """Validate a root hash and return it as `bytes`.

    Raises:
        WrongArgument: it is not 32 bytes long.
    """
    if len(root) != CV_BYTES:
        raise WrongArgument(f"a root hash has {CV_BYTES} bytes, not {len(root)}")
    return bytes(root)


def chunk_count(size: int) -> int:
    """Return the number of 1 KiB BLAKE3 chunks in `size` bytes; empty content has one empty chunk (spec bao A3)."""
    return max(1, -(-size // CHUNK_BYTES))


def group_bytes(chunk_log: int) -> int:
    """Return the size in bytes of a full group: a hash tree leaf of 2^`chunk_log` 1 KiB chunks (spec bao C1)."""
    return CHUNK_BYTES << chunk_log


def group_count(size: int, chunk_log: int) -> int:
    """Return how many hash tree leaves (2^`chunk_log` KiB each) cover `size` bytes; at least one (spec bao C1)."""
    return max(1, -(-size // group_bytes(chunk_log)))


def pairs_bytes(size: int, chunk_log: int) -> int:
    """Return the total size in bytes of the hash tree's parent nodes for `size` bytes of content (spec bao C1).

    That is the length of the outboard (the tree stored apart from the data) without its size header.
    """
    return PAIR_BYTES * (group_count(size, chunk_log) - 1)


def subtree_bytes(length: int, chunk_log: int) -> int:
    """Return the encoded size, in bytes, of a subtree with `length` bytes of content (spec bao B1).

    The size includes the content and the inner nodes of its hash tree, but no size header. Each leaf of the tree covers
    2^`chunk_log` KiB.
    """
    return length + pairs_bytes(length, chunk_log)


def left_count(count: int) -> int:
    """Return how many of a hash tree node's `count` leaves (two or more) are in its left subtree (spec bao A5).

    That is the largest power of two below `count`.
    """
    return 1 << ((count - 1).bit_length() - 1)


def is_complete(count: int) -> bool:
    """Return whether `count` is a power of two, so that this many leaves form a perfect binary tree."""
    return count & (count - 1) == 0


def span(first_chunk: int, count: int, size: int) -> tuple[int, int]:
    """Return the byte offset and length of `count` 1 KiB chunks from `first_chunk`, in content of `size` bytes."""
    start = first_chunk * CHUNK_BYTES
    return start, min(count * CHUNK_BYTES, size - start)


def node_number(first_chunk: int, count: int) -> int:
    """Return the number that identifies the hash tree node over `count` (two or more) 1 KiB chunks from `first_chunk`.

    As in the bao-tree library, that is the index of the last chunk under the node's left child (spec bao C2).
    """
    return first_chunk + left_count(count) - 1


def depth(first: int, end: int, groups: int) -> int:
    """Return the depth of the node over the leaves `[first, end)` in a hash tree of `groups` leaves (spec bao C3).

    The root has depth 0. The tree is a sequence of complete subtrees, one for each set bit of `groups` with the largest
    first, joined by the nodes of the right edge. So the depth follows from the bits, without a traversal.

    Raises:
        WrongArgument: the tree has no such node.
    """
    count = end - first
    if 0 <= first < end <= groups:
        top = (first ^ groups).bit_length() - 1  # exponent of the complete subtree that holds `first`
        before = (groups >> (top + 1)).bit_count()  # complete subtrees to the left of it
        if end == groups and count > 1 << top and first % (1 << (top + 1)) == 0:
            return before  # a node of the right edge
        if is_complete(count) and count <= 1 << top and first % count == 0:
            is_last = before == groups.bit_count() - 1
            return before + (not is_last) + top - (count.bit_length() - 1)
    raise WrongArgument(f"a tree of {groups} groups has no node over groups {first} to {end}")


def pre_position(first: int, end: int, groups: int) -> int:
    """Return the index of a parent node in a hash tree that is stored in pre-order, parents first (spec bao C3).

    The node covers the leaves (chunk groups) `[first, end)`, and the tree has `groups` leaves.
    """
    return first - first.bit_count() + depth(first, end, groups)


def post_position(first: int, end: int) -> int:
    """Return the index of a parent node in a hash tree that is stored in post-order, children first (spec bao C4).

    The node covers the leaves (chunk groups) `[first, end)`.
    """
    return end - 2 - first.bit_count()
