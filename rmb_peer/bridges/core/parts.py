"""How an object is cut: into parts for the upload, and into pieces for the way (spec bridge 11)."""

from collections.abc import Iterator

CHUNK_LOG = 4
GROUP_BYTES = 1024 << CHUNK_LOG
"""Bytes under each hash of an outboard, as in rhio."""

PART_BYTES = 16 * 1024 * 1024
PARTS_MAX = 10_000
"""S3 takes no more parts for one object."""


def part_bytes(size: int) -> int:
    """Bytes of each part but the last, for an object of this size."""
    least = -(-size // PARTS_MAX)
    return max(PART_BYTES, -(-least // GROUP_BYTES) * GROUP_BYTES)


def pieces(start: int, end: int, length: int) -> Iterator[tuple[int, int]]:
    """Start and length of the pieces of `[start, end)`."""
    for begin in range(start, end, length):
        yield begin, min(length, end - begin)


def piece_bytes(start: int, bytes_per_s: float, least: int, most: int) -> int:
    """Length of the piece that begins at `start`: what comes in a quarter of a second, within two powers of two.

    Large pieces cost less; small ones come in time on a slow line. One that begins at a multiple of its length is a
    complete subtree, and checked at once.
    """
    length = least
    while 2 * length <= min(most, bytes_per_s / 4) and start % (2 * length) < least:
        length *= 2
    return length - start % least
