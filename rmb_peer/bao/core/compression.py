"""BLAKE3's compression function, for many inputs side by side (spec bao A2).

numba compiles it, and turns the loop over the inputs (lanes) into vector instructions. Importing this module takes
seconds and much memory, so `hashing` imports it on first use.
"""

from collections.abc import Callable
from typing import Any, TypeVar

from numba import njit, typeof, types, uint32, uint64

_Function = TypeVar("_Function", bound=Callable[..., Any])
_Words = tuple[int, ...]

IV = (0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19)
LANES = 16
SCRATCH_BYTES = 4 * 32 * LANES


def _inlined(function: _Function) -> _Function:
    return njit(forceinline=True)(function)  # type: ignore[no-any-return]


def _compiled(function: _Function) -> _Function:
    read, written = (typeof(memoryview(buffer).cast("I")) for buffer in (bytes(4), bytearray(4)))
    signature = types.void(read, written, written, *[types.int64] * 7)
    try:
        return njit(signature, nogil=True, cache=True)(function)  # type: ignore[no-any-return]
    except Exception:  # noqa: BLE001 - no directory for the cache is writable, or the cache is damaged
        return njit(signature, nogil=True)(function)  # type: ignore[no-any-return]


@_inlined
def _rotate(word: int, bits: int) -> int:
    rotated: int = uint32(uint32(word) >> uint32(bits) | uint32(word) << uint32(32 - bits))
    return rotated


@_inlined
def _mix(a: int, b: int, c: int, d: int, x: int, y: int) -> tuple[int, int, int, int]:
    a = uint32(a + b + x)
    d = _rotate(d ^ a, 16)
    c = uint32(c + d)
    b = _rotate(b ^ c, 12)
    a = uint32(a + b + y)
    d = _rotate(d ^ a, 8)
    c = uint32(c + d)
    b = _rotate(b ^ c, 7)
    return a, b, c, d


@_inlined
def _round(v: _Words, m: _Words) -> tuple[_Words, _Words]:
    """Return the state `v` after one round, and the message `m` in the order of the next round."""
    v0, v4, v8, v12 = _mix(v[0], v[4], v[8], v[12], m[0], m[1])
    v1, v5, v9, v13 = _mix(v[1], v[5], v[9], v[13], m[2], m[3])
    v2, v6, v10, v14 = _mix(v[2], v[6], v[10], v[14], m[4], m[5])
    v3, v7, v11, v15 = _mix(v[3], v[7], v[11], v[15], m[6], m[7])
    v0, v5, v10, v15 = _mix(v0, v5, v10, v15, m[8], m[9])
    v1, v6, v11, v12 = _mix(v1, v6, v11, v12, m[10], m[11])
    v2, v7, v8, v13 = _mix(v2, v7, v8, v13, m[12], m[13])
    v3, v4, v9, v14 = _mix(v3, v4, v9, v14, m[14], m[15])
    state = (v0, v1, v2, v3, v4, v5, v6, v7, v8, v9, v10, v11, v12, v13, v14, v15)
    return state, (m[2], m[6], m[3], m[10], m[7], m[0], m[4], m[13], m[1], m[11], m[12], m[5], m[9], m[14], m[15], m[8])


@_inlined
def _four(rows: memoryview, at: int) -> _Words:
    return rows[at], rows[at + LANES], rows[at + 2 * LANES], rows[at + 3 * LANES]


@_inlined
def _sixteen(rows: memoryview, at: int) -> _Words:
    return _four(rows, at) + _four(rows, at + 4 * LANES) + _four(rows, at + 8 * LANES) + _four(rows, at + 12 * LANES)


@_inlined
def _compress(rows: memoryview, lanes: int) -> None:
    """Compress one block in each lane. The rounds are written out, because only an innermost loop is vectorised."""
    for lane in range(lanes):
        v, m = _round(_sixteen(rows, lane), _sixteen(rows, 16 * LANES + lane))
        v, m = _round(v, m)
        v, m = _round(v, m)
        v, m = _round(v, m)
        v, m = _round(v, m)
        v, m = _round(v, m)
        v, m = _round(v, m)
        for word in range(8):
            rows[word * LANES + lane] = v[word] ^ v[word + 8]


@_compiled
def hash_inputs(
    words: memoryview,
    cvs: memoryview,
    rows: memoryview,
    blocks: int,
    counter: int,
    step: int,
    first_flags: int,
    last_flags: int,
    last_bytes: int,
    count: int,
) -> None:
    """Compute the chaining values of inputs of equal length. The three buffers hold little-endian words of 32 bits.

    Args:
        words: the inputs, one after the other.
        cvs: receives eight words for each input.
        rows: scratch space of `SCRATCH_BYTES`, with one column for each lane: 16 rows of state, then 16 of message.
        blocks: the number of 64-byte blocks in each input.
        counter: the chunk counter of the first input.
        step: what the counter grows by from one input to the next.
        first_flags: the flags of an input's first block.
        last_flags: the flags of its last block.
        last_bytes: the length of its last block without padding.
        count: the number of inputs.
    """
    for first in range(0, count, LANES):
        lanes = min(LANES, count - first)
        for lane in range(lanes):
            for word in range(12):
                rows[word * LANES + lane] = IV[word % 8]
            index = counter + (first + lane) * step
            rows[12 * LANES + lane] = uint32(index)
            rows[13 * LANES + lane] = index >> 32
        for block in range(blocks):
            is_last = block == blocks - 1
            for lane in range(lanes):
                start = ((first + lane) * blocks + block) * 16
                for word in range(16):  # unsigned indices spare the test for negative ones
                    rows[uint64((16 + word) * LANES + lane)] = words[uint64(start + word)]
                rows[14 * LANES + lane] = last_bytes if is_last else 64
                rows[15 * LANES + lane] = (first_flags if block == 0 else 0) | (last_flags if is_last else 0)
            if lanes > 2:  # a constant number of lanes is vectorised, and then faster than three single ones
                _compress(rows, LANES)
            else:
                _compress(rows, lanes)
        for lane in range(lanes):
            for word in range(8):
                cvs[(first + lane) * 8 + word] = rows[word * LANES + lane]
