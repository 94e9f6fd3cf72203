"""Multi-threaded computation of the BLAKE3 hash trees (outboards) of files and streams.

Threads hash fixed-size batches of the content, and `OutboardEncoder` combines the results.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Protocol

from rmb_peer.bao.core import Encoded, OutboardEncoder, PairBlock, converted
from rmb_peer.bao.core.constants import BATCH_CHUNKS
from rmb_peer.bao.core.geometry import group_count, pairs_bytes
from rmb_peer.bao.core.hashing import subtree_levels
from rmb_peer.bao.core.layout import Order
from rmb_peer.bao.files.parallel import in_order
from rmb_peer.bao.files.reading import FileBytes

Advance = Callable[[int], None]
"""Progress callback, called with the number of additional content bytes processed."""


class PairSink(Protocol):
    """Interface that receives the inner nodes of a BLAKE3 hash tree while content is hashed.

    Each node is the pair of its two children's hashes.
    """

    def put(self, block: PairBlock) -> None:
        """Store a group of inner nodes of the BLAKE3 hash tree; each node is the pair of its two children's hashes."""


class PlacedPairs:
    """Writer that puts the inner nodes of a BLAKE3 hash tree at their final offsets in the outboard (the stored tree).

    The offsets depend on the content size, which must be known in advance.

    Args:
        size: the content size in bytes.
        chunk_log: log2 of the number of 1 KiB chunks in one leaf of the tree.
        order: whether the nodes are stored in pre-order or post-order.
        write: called with an offset and the bytes to write there.
    """

    def __init__(self, size: int, chunk_log: int, order: Order, write: Callable[[int, bytes], None]) -> None:
        self._groups = group_count(size, chunk_log)
        self._order: Order = order
        self._write = write

    def put(self, block: PairBlock) -> None:
        self._write(block.offset(self._order, self._groups), block.in_order(self._order))


class CollectedPairs:
    """In-memory collector of the inner nodes of a BLAKE3 hash tree, for content whose size is not known in advance.

    It keeps them in post-order, that is, children before their parent.
    """

    def __init__(self) -> None:
        self._pairs = bytearray()

    def put(self, block: PairBlock) -> None:
        self._pairs += block.in_order("post")

    def outboard(self, size: int, chunk_log: int, order: Order) -> bytearray:
        """Return the collected nodes as the serialised hash tree (outboard) of `size` bytes of content, in pre-order or
        post-order.

        Each leaf of the tree covers 2^`chunk_log` KiB.
        """
        return self._pairs if order == "post" else converted(self._pairs, size, chunk_log, "post", order)


def outboard_buffer(size: int, chunk_log: int, order: Order) -> tuple[bytearray, PlacedPairs]:
    """Return a buffer for the hash tree (outboard) of `size` bytes of content, and a writer that fills it."""
    buffer = bytearray(pairs_bytes(size, chunk_log))

    def write(offset: int, pairs: bytes) -> None:
        buffer[offset : offset + len(pairs)] = pairs

    return buffer, PlacedPairs(size, chunk_log, order, write)


def encode_file(file: FileBytes, size: int, chunk_log: int, sink: PairSink, threads: int, advance: Advance) -> Encoded:
    """Hash the first `size` bytes of a file with BLAKE3, and write the inner nodes of the hash tree to `sink`.

    Returns:
        the root hash and size. The result's list of tree nodes (`blocks`) is empty, because all went to `sink`.

    Raises:
        ContentChanged: the file is shorter than `size`.
        OSError: reading or writing failed.
    """
    encoder = OutboardEncoder(chunk_log)
    batch = encoder.batch_bytes
    whole = max(0, size - 1) // batch  # all batches except the last

    def hashed(index: int) -> bytes:
        content = file.read_exactly_at(index * batch, batch)
        return subtree_levels(content, index * BATCH_CHUNKS, chunk_log)

    for levels in in_order((partial(hashed, index) for index in range(whole)), threads):
        _put(sink, encoder.add_batch(levels))
        advance(batch)
    rest = file.read_exactly_at(whole * batch, size - whole * batch)
    return _finish(encoder, rest, sink, advance)


def encode_pieces(pieces: Iterable[bytes], chunk_log: int, sink: PairSink, threads: int, advance: Advance) -> Encoded:
    """Hash a stream with BLAKE3, write the inner nodes of its hash tree to `sink`, and return the root hash and size.

    Args:
        pieces: one batch each, of `BATCH_CHUNKS` chunks; only the last may be shorter.
        chunk_log: log2 of the chunks per group.
        sink: receives the parent nodes.
        threads: number of threads.
        advance: progress callback.

    Raises:
        OSError: reading or writing failed.
    """
    encoder = OutboardEncoder(chunk_log)
    last = b""

    def jobs() -> Iterator[Callable[[], bytes]]:
        nonlocal last
        index = 0
        for piece in pieces:
            if last:
                yield partial(subtree_levels, last, index * BATCH_CHUNKS, chunk_log)
                index += 1
            last = piece

    for levels in in_order(jobs(), threads):
        _put(sink, encoder.add_batch(levels))
        advance(encoder.batch_bytes)
    return _finish(encoder, last, sink, advance)


def _finish(encoder: OutboardEncoder, rest: bytes, sink: PairSink, advance: Advance) -> Encoded:
    _put(sink, encoder.update(rest))
    end = encoder.finish()
    _put(sink, end.blocks)
    advance(len(rest))
    return Encoded(end.root, end.size, [])


def _put(sink: PairSink, blocks: Iterable[PairBlock]) -> None:
    for block in blocks:
        sink.put(block)
