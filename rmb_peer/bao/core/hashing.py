"""The hashes (chaining values, CVs) of chunks, parent nodes and subtrees (spec bao A3 to A6).

Several threads may hash at once. The first call imports `compression`, which takes seconds, and raises
`CompilerFailed` if numba cannot start.
"""

from functools import cache
from types import ModuleType

from blake3 import blake3

from rmb_peer.bao.core.constants import (
    BLOCK_BYTES,
    CHUNK_BYTES,
    CHUNK_END,
    CHUNK_START,
    CV_BYTES,
    PAIR_BYTES,
    PARENT,
    ROOT,
    Bytes,
)
from rmb_peer.bao.core.errors import CompilerFailed


def parent_cv(pair: Bytes, root: bool) -> bytes:
    """Return the hash of a parent node, from the hashes of its two children. With `root`, it is the root hash."""
    return _parent_cvs(pair, PARENT | ROOT if root else PARENT)


def subtree_cv(content: Bytes, first_chunk: int, root: bool) -> bytes:
    """Return the hash of the subtree that covers `content`, which starts at chunk `first_chunk`.

    With `root`, the subtree is the whole tree and the result is the root hash.
    """
    return blake3(content).digest() if root else subtree_rows(content, first_chunk)[-1]


def subtree_levels(content: Bytes, first_chunk: int, chunk_log: int) -> bytes:
    """Return the hashes of a complete subtree: those of its groups, then of their parents, and so on up to its top.

    Args:
        content: `2^n` full chunks.
        first_chunk: index of the first chunk, divisible by `2^n`.
        chunk_log: log2 of the chunks per group, at most `n`.
    """
    return b"".join(subtree_rows(content, first_chunk)[chunk_log:])


def subtree_rows(content: Bytes, first_chunk: int) -> list[bytes]:
    """Hash `content`, and return the hashes (chaining values) of its BLAKE3 subtree: one concatenated row per tree
    level, from the 1 KiB chunks to the top (spec bao A5).

    An unpaired last value is carried up to the next level.

    Args:
        content: the subtree's bytes; only the last chunk of the whole content may be short.
        first_chunk: index of its first chunk.
    """
    view = memoryview(content)
    whole = len(view) // CHUNK_BYTES * CHUNK_BYTES
    row = _chunk_cvs(view[:whole], first_chunk) if whole else b""
    if whole < len(view) or not whole:
        row += _chunk_cv(view[whole:], first_chunk + whole // CHUNK_BYTES)
    rows = [row]
    while len(row) > CV_BYTES:
        paired = len(row) // PAIR_BYTES * PAIR_BYTES
        row = _parent_cvs(row[:paired]) + row[paired:]
        rows.append(row)
    return rows


def inner_pair(rows: list[bytes], first: int, count: int) -> bytes:
    """Look up the hashes of a hash tree node's two children in `rows`.

    Args:
        rows: the hashes of a subtree that contains the node, from `subtree_rows`.
        first: the node's first chunk, relative to the start of the subtree.
        count: the node's number of chunks, at least two.
    """
    level = (count - 1).bit_length() - 1
    start = (first >> level) * CV_BYTES
    return rows[level][start : start + PAIR_BYTES]


def _chunk_cvs(chunks: Bytes, first_chunk: int) -> bytes:
    return _cvs(chunks, CHUNK_BYTES // BLOCK_BYTES, first_chunk, 1, CHUNK_START, CHUNK_END, BLOCK_BYTES)


def _chunk_cv(chunk: Bytes, index: int) -> bytes:
    """Return the hash of a chunk that may be short."""
    blocks = max(1, -(-len(chunk) // BLOCK_BYTES))
    padded = bytes(chunk).ljust(blocks * BLOCK_BYTES, b"\0")
    return _cvs(padded, blocks, index, 0, CHUNK_START, CHUNK_END, len(chunk) - (blocks - 1) * BLOCK_BYTES)


def _parent_cvs(pairs: Bytes, flags: int = PARENT) -> bytes:
    return _cvs(pairs, 1, 0, 0, 0, flags, BLOCK_BYTES)


def _cvs(inputs: Bytes, blocks: int, *arguments: int) -> bytes:
    """Return the hashes of inputs that have `blocks` blocks each. `hash_inputs` describes the other arguments."""
    compression = _compression()
    count = len(inputs) // (blocks * BLOCK_BYTES)
    cvs = memoryview(bytearray(count * CV_BYTES)).cast("I")
    rows = memoryview(bytearray(compression.SCRATCH_BYTES)).cast("I")
    compression.hash_inputs(memoryview(inputs).toreadonly().cast("I"), cvs, rows, blocks, *arguments, count)
    return cvs.tobytes()


@cache
def _compression() -> ModuleType:
    from rmb_peer.bao.core import compiled

    if compiled.FAILURE:
        raise CompilerFailed(f"numba cannot start, so no hash tree can be computed: {compiled.FAILURE}")
    return compiled
