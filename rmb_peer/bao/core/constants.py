"""The sizes and flags of BLAKE3 (spec bao A1)."""

Bytes = bytes | bytearray | memoryview
"""Read-only input bytes. A `memoryview` must be one-dimensional, contiguous and of format `B`."""

BLOCK_BYTES = 64
CHUNK_BYTES = 1024
CV_BYTES = 32
PAIR_BYTES = 2 * CV_BYTES

CHUNK_START = 1
CHUNK_END = 2
PARENT = 4
ROOT = 8

BATCH_CHUNKS = 4096
"""The number of chunks that are read and hashed at once: a power of two, and at least the largest group."""
