"""Splitting of objects into multipart-upload parts, and into pieces (byte ranges) for transfer (spec bridge 11)."""

from collections.abc import Iterator

CHUNK_LOG = 4
GROUP_BYTES = 1024 << CHUNK_LOG
"""Size of a chunk group: the bytes covered by each leaf hash of an outboard (hash tree), as in rhio."""

SMALL_BYTES = 256 * 1024
"""Maximum size of an object that a subscriber fetches without its hash tree, and verifies as a whole."""

PART_BYTES = 16 * 1024 * 1024
PUT_BYTES_MAX = 5 * 1024**3
"""Maximum size of a single S3 upload. The hash tree of an object above 1.25 TiB exceeds it, and gets no sidecar."""

COPY_BYTES_MAX = 256 * 1024**2
"""Size above which a server-side copy of an object is made in parts.

S3 copies at most 5 GiB per request, and may send nothing until a long copy has finished.
"""

PARTS_MAX = 10_000
"""S3's maximum number of parts in a multipart upload."""


def part_bytes(size: int) -> int:
    """Return the multipart-upload part size for an object of `size` bytes."""
    least = -(-size // PARTS_MAX)
    return max(PART_BYTES, -(-least // GROUP_BYTES) * GROUP_BYTES)


def pieces(start: int, end: int, length: int) -> Iterator[tuple[int, int]]:
    """Split `[start, end)` into ranges of at most `length` bytes, and yield the offset and length of each."""
    for begin in range(start, end, length):
        yield begin, min(length, end - begin)


def piece_bytes(start: int, bytes_per_s: float, least: int, most: int) -> int:
    """Return the length of the byte range to request from offset `start`: about 0.25 s of data at `bytes_per_s`.

    The length is `least` times a power of two, up to `most`. Large ranges have less overhead; small ones avoid
    timeouts on a slow link. Ranges are aligned to their length, so each is a complete subtree of the hash tree and can
    be verified on arrival.
    """
    length = least
    while 2 * length <= min(most, bytes_per_s / 4) and start % (2 * length) < least:
        length *= 2
    return length - start % least
