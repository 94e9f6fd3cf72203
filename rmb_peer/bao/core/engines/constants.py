"""BLAKE3 constants shared by all engines (spec bao A1), and the tables derived from them."""

BLOCK_BYTES = 64
CHUNK_BYTES = 1024
CHUNK_BLOCKS = CHUNK_BYTES // BLOCK_BYTES
CV_BYTES = 32
PAIR_BYTES = 2 * CV_BYTES

CHUNK_START = 1
CHUNK_END = 2
PARENT = 4
ROOT = 8

IV = (0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19)

_PERMUTATION = (2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8)


def _schedule() -> tuple[tuple[int, ...], ...]:
    """Return the order in which each of BLAKE3's 7 rounds uses the 16 words of an input block (spec bao A2, step 2)."""
    order = tuple(range(16))
    rounds = [order]
    for _ in range(6):
        order = tuple(order[place] for place in _PERMUTATION)
        rounds.append(order)
    return tuple(rounds)


SCHEDULE = _schedule()

COLUMNS = ((0, 4, 8, 12), (1, 5, 9, 13), (2, 6, 10, 14), (3, 7, 11, 15))
DIAGONALS = ((0, 5, 10, 15), (1, 6, 11, 12), (2, 7, 8, 13), (3, 4, 9, 14))
"""The word indices of the four diagonals of BLAKE3's 4x4 state (spec bao A2).

In the second half of a round, each mixing step (quarter round) combines the words of one diagonal. The four steps are
independent of each other, as are those in `COLUMNS`.
"""
