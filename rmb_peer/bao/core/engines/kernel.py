"""Base class of the BLAKE3 implementations (engines) that hash many inputs of equal length in one call of a SIMD
routine.
"""

from abc import abstractmethod

from rmb_peer.bao.core.engines.base import Bytes, Engine
from rmb_peer.bao.core.engines.constants import BLOCK_BYTES, CHUNK_END, CHUNK_START, PARENT, ROOT


class KernelEngine(Engine):
    """Base class of BLAKE3 engines that hash chunks and parent nodes through one method, `_many`.

    Subclasses implement `_many`, which hashes many inputs of equal length in one call.
    """

    @abstractmethod
    def _many(self, data: Bytes, count: int, blocks: int, counter: int, step: int, *flags_and_length: int) -> bytes:
        """Hash `count` inputs of `blocks` 64-byte blocks each, and return their 32-byte intermediate BLAKE3 hashes
        (chaining values), concatenated.

        Args:
            data: the concatenated inputs.
            count: number of inputs.
            blocks: number of 64-byte blocks per input.
            counter: chunk counter of the first input.
            step: increment of the counter from one input to the next.
            flags_and_length: flags of every block, of the first and of the last; the last block's length in bytes.
        """

    def chunk(self, data: Bytes, index: int, root: bool) -> bytes:
        blocks = max(1, -(-len(data) // BLOCK_BYTES))
        padded = bytes(data).ljust(blocks * BLOCK_BYTES, b"\0")
        last_flags = CHUNK_END | (ROOT if root else 0)
        last_length = len(data) - (blocks - 1) * BLOCK_BYTES
        return self._many(padded, 1, blocks, index, 0, 0, CHUNK_START, last_flags, last_length)

    def parent(self, pair: Bytes, root: bool) -> bytes:
        return self._many(pair, 1, 1, 0, 0, PARENT | (ROOT if root else 0), 0, 0, BLOCK_BYTES)
