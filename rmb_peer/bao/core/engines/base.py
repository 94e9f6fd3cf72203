"""The interface of an engine: a BLAKE3 implementation that hashes many 1 KiB chunks or tree nodes per call (spec bao
A3, A4).

Hash trees are built on top of this interface. An engine may be used by several threads at once.
"""

from abc import ABC, abstractmethod
from typing import ClassVar

from rmb_peer.bao.core.engines.constants import CHUNK_BYTES, CV_BYTES, PAIR_BYTES

Bytes = bytes | bytearray | memoryview
"""Read-only input bytes. A `memoryview` must be one-dimensional, contiguous and of format `B`."""


class Engine(ABC):
    """A BLAKE3 implementation that computes the chaining values (CVs) of chunks and parent nodes.

    Attributes:
        name: the name by which users select the engine.
        levels_chunks_max: maximum chunks per call of `levels`; a power of two, at least the largest group size.
    """

    name: ClassVar[str]
    levels_chunks_max: ClassVar[int] = 1024

    @abstractmethod
    def chunks(self, data: Bytes, first_chunk: int) -> bytes:
        """Hash consecutive full 1 KiB chunks of a longer input, and return each chunk's intermediate BLAKE3 hash
        (chaining value).

        Args:
            data: any number of 1024-byte chunks.
            first_chunk: index of the first chunk in the content, below 2^54.

        Returns:
            32 bytes for each chunk.
        """

    @abstractmethod
    def parents(self, pairs: Bytes) -> bytes:
        """Return the hashes (chaining values) of several inner nodes of a BLAKE3 tree, none of which is the root.

        Args:
            pairs: 64 bytes for each node: the hashes of its two children.

        Returns:
            32 bytes for each node.
        """

    @abstractmethod
    def chunk(self, data: Bytes, index: int, root: bool) -> bytes:
        """Return the hash (chaining value) of one leaf: 0 to 1024 bytes, chunk number `index` of the content (spec bao
        A3).

        If `root` is true, the chunk is the whole content, and the result is the final BLAKE3 hash.
        """

    @abstractmethod
    def parent(self, pair: Bytes, root: bool) -> bytes:
        """Return the hash (chaining value) of an inner tree node, from `pair`, the hashes of its two children (spec bao
        A4).

        If `root` is true, the node is the top of the tree, and the result is the final BLAKE3 hash.
        """

    def levels(self, data: Bytes, first_chunk: int, chunk_log: int) -> bytes:
        """Hash `data` as a perfect BLAKE3 subtree, and return the hashes of all its nodes, concatenated.

        These hashes are chaining values (CVs), and each leaf is a group of chunks. An outboard stores all but the last
        CV; every two of them form one parent node.

        Args:
            data: `2^n` full chunks, at most `levels_chunks_max`.
            first_chunk: index of the first chunk, divisible by `2^n`.
            chunk_log: log2 of the chunks per group, at most `n`.

        Returns:
            the CVs of the groups, then of their parents, and so on; the last 32 bytes are the CV of the subtree.
        """
        row = self.chunks(data, first_chunk)
        for _ in range(chunk_log):
            row = self.parents(row)
        rows = [row]
        while len(row) >= PAIR_BYTES:
            row = self.parents(row)
            rows.append(row)
        return b"".join(rows)


def levels_offset(data_bytes: int, chunk_log: int) -> int:
    """Return the byte offset at which the chunk groups' hashes start in a subtree's concatenated hashes.

    The subtree is a perfect binary tree over `data_bytes` of content. Its hashes are stored level by level, from the
    single 1 KiB chunks upwards. A group has 2^`chunk_log` chunks.
    """
    chunks = data_bytes // CHUNK_BYTES
    return 2 * CV_BYTES * (chunks - (chunks >> chunk_log))
