"""Computation of the hashes (chaining values, CVs) of small subtrees from their content (spec bao A5, A6)."""

from rmb_peer.bao.core.engines import Bytes, Engine
from rmb_peer.bao.core.engines.constants import CHUNK_BYTES, CV_BYTES, PAIR_BYTES
from rmb_peer.bao.core.geometry import is_complete


def subtree_cv(engine: Engine, content: Bytes, first_chunk: int, root: bool) -> bytes:
    """Return the BLAKE3 hash (chaining value) of the subtree that covers `content`, which starts at chunk
    `first_chunk`.

    With `root`, the subtree is the whole tree and the result is the root hash.
    """
    if len(content) <= CHUNK_BYTES:
        return engine.chunk(content, first_chunk, root)
    chunks = len(content) // CHUNK_BYTES
    if chunks <= engine.levels_chunks_max and is_complete(chunks) and len(content) == chunks * CHUNK_BYTES:
        top = engine.levels(content, first_chunk, chunks.bit_length() - 2)  # one call: the last pair, and its CV
        return engine.parent(top[:PAIR_BYTES], root=True) if root else top[PAIR_BYTES:]
    rows = subtree_rows(engine, content, first_chunk)
    return engine.parent(rows[-2], root=True) if root else rows[-1]


def subtree_rows(engine: Engine, content: Bytes, first_chunk: int) -> list[bytes]:
    """Hash `content`, and return the hashes (chaining values) of its BLAKE3 subtree: one concatenated row per tree
    level, from the 1 KiB chunks to the top (spec bao A5).

    An unpaired last value is carried up to the next level.

    Args:
        engine: the BLAKE3 engine.
        content: the subtree's bytes; only the last chunk of the whole content may be short.
        first_chunk: index of its first chunk.
    """
    view = memoryview(content)
    whole = len(view) // CHUNK_BYTES * CHUNK_BYTES
    row = engine.chunks(view[:whole], first_chunk) if whole else b""
    if whole < len(view) or not whole:
        row += engine.chunk(view[whole:], first_chunk + whole // CHUNK_BYTES, root=False)
    rows = [row]
    while len(row) > CV_BYTES:
        paired = len(row) // PAIR_BYTES * PAIR_BYTES
        row = engine.parents(row[:paired]) + row[paired:]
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
