"""BLAKE3 compression in pure Python: the readable reference implementation, and the last fallback.

It follows spec bao A2 to A4 line by line, and is about a thousand times slower than the other engines.
"""

import struct

from rmb_peer.bao.core.engines.base import Bytes, Engine
from rmb_peer.bao.core.engines.constants import (
    BLOCK_BYTES,
    CHUNK_BYTES,
    CHUNK_END,
    CHUNK_START,
    COLUMNS,
    DIAGONALS,
    IV,
    PAIR_BYTES,
    PARENT,
    ROOT,
    SCHEDULE,
)

_WORD = 0xFFFFFFFF
_BLOCK = struct.Struct("<16I")
_CV = struct.Struct("<8I")

_STEPS = tuple(
    (*places, order[2 * index], order[2 * index + 1])
    for order in SCHEDULE
    for index, places in enumerate(COLUMNS + DIAGONALS)
)
"""The 56 mixing steps (quarter rounds) with which BLAKE3 hashes one 64-byte block.

Each is the indices of the four state words that it changes, and of the two words of the block that it mixes in.
"""


def compress(h: tuple[int, ...], block: bytes, counter: int, length: int, flags: int) -> tuple[int, ...]:
    """Apply the BLAKE3 compression function to one block (spec bao A2).

    Args:
        h: the input chaining value, eight words.
        block: 64 bytes.
        counter: index of the chunk, or 0 for a parent node.
        length: bytes of the block that are not padding.
        flags: the sum of the flags.

    Returns:
        the output chaining value, eight words.
    """
    m = _BLOCK.unpack(block)
    v = [*h, *IV[:4], counter & _WORD, counter >> 32, length, flags]
    for a, b, c, d, x, y in _STEPS:
        va = v[a]
        vb = v[b]
        vc = v[c]
        vd = v[d]
        va = (va + vb + m[x]) & _WORD
        vd ^= va
        vd = (vd >> 16 | vd << 16) & _WORD
        vc = (vc + vd) & _WORD
        vb ^= vc
        vb = (vb >> 12 | vb << 20) & _WORD
        va = (va + vb + m[y]) & _WORD
        vd ^= va
        vd = (vd >> 8 | vd << 24) & _WORD
        vc = (vc + vd) & _WORD
        vb ^= vc
        vb = (vb >> 7 | vb << 25) & _WORD
        v[a] = va
        v[b] = vb
        v[c] = vc
        v[d] = vd
    return tuple(low ^ high for low, high in zip(v[:8], v[8:], strict=True))


class PureEngine(Engine):
    """BLAKE3 engine in pure Python, which needs no compiled code."""

    name = "pure"

    def chunks(self, data: Bytes, first_chunk: int) -> bytes:
        view = memoryview(data)
        return b"".join(
            self.chunk(view[offset : offset + CHUNK_BYTES], first_chunk + offset // CHUNK_BYTES, root=False)
            for offset in range(0, len(view), CHUNK_BYTES)
        )

    def parents(self, pairs: Bytes) -> bytes:
        view = memoryview(pairs)
        return b"".join(
            self.parent(view[offset : offset + PAIR_BYTES], root=False) for offset in range(0, len(view), PAIR_BYTES)
        )

    def chunk(self, data: Bytes, index: int, root: bool) -> bytes:
        h: tuple[int, ...] = IV
        offsets = range(0, max(len(data), 1), BLOCK_BYTES)
        for offset in offsets:
            block = bytes(data[offset : offset + BLOCK_BYTES])
            flags = CHUNK_START if offset == 0 else 0
            if offset == offsets[-1]:
                flags |= CHUNK_END | (ROOT if root else 0)
            h = compress(h, block.ljust(BLOCK_BYTES, b"\0"), index, len(block), flags)
        return _CV.pack(*h)

    def parent(self, pair: Bytes, root: bool) -> bytes:
        return _CV.pack(*compress(IV, bytes(pair), 0, PAIR_BYTES, PARENT | (ROOT if root else 0)))
