"""The number of entries that the SDK reads from a Redis list in one round trip. No I/O."""

from collections.abc import Iterable

ENTRIES_MAX = 64
BYTES = 1024 * 1024
"""The most entries in a batch, and its intended size. The values are estimates."""


def batch_size(latest: Iterable[bytes | None]) -> int:
    """Return how many entries to read next, if they are as large as the `latest`; 1 if there were none."""
    largest = max((len(entry) for entry in latest if entry), default=BYTES)
    return max(1, min(ENTRIES_MAX, BYTES // largest))
