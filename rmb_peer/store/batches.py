"""Splits independent writes over several requests to Redis, because providers limit a request's size. No I/O."""

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

BATCH_BYTES_MAX = 4 * 1024 * 1024
"""The size of the values in one request. A larger value gets a request of its own."""

T = TypeVar("T")


def in_batches(items: Sequence[T], bytes_of: Callable[[T], int]) -> Iterator[Sequence[T]]:
    """Yield all items in their order, in as few batches as `BATCH_BYTES_MAX` allows."""
    start = batch_bytes = 0
    for index, size_bytes in enumerate(map(bytes_of, items)):
        if index > start and batch_bytes + size_bytes > BATCH_BYTES_MAX:
            yield items[start:index]
            start, batch_bytes = index, 0
        batch_bytes += size_bytes
    if items:
        yield items[start:]
