"""The contents of the small objects that a bridge has just hashed. Its subscribers will soon fetch them."""

import asyncio
from collections import OrderedDict

BYTES_MAX = 32 * 1024 * 1024
OBJECTS_MAX = 16_384
"""Limits for all buckets together. For a subscriber that lags by more, objects are read from S3 again."""

KEPT_S = 60.0
"""Seconds without a new content after which all are dropped."""


class HashedContents:
    """The newest contents, by bucket and BLAKE3 hash. A reader of one bucket must not get another's."""

    def __init__(self) -> None:
        self._contents = OrderedDict[tuple[str, bytes], bytes]()
        self._size_bytes = 0
        self._expiry: asyncio.TimerHandle | None = None

    def get(self, bucket: str, root: bytes) -> bytes | None:
        """Return a content, if it is kept."""
        return self._contents.get((bucket, root))

    def add(self, bucket: str, root: bytes, content: bytes) -> None:
        """Keep a content in place of the oldest ones."""
        if not content or (bucket, root) in self._contents:
            return
        self._contents[bucket, root] = content
        self._size_bytes += len(content)
        self._shrink(BYTES_MAX)
        if self._expiry:
            self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(KEPT_S, self._shrink, 0)

    def _shrink(self, bytes_max: int) -> None:
        while self._size_bytes > bytes_max or len(self._contents) > OBJECTS_MAX:
            self._size_bytes -= len(self._contents.popitem(last=False)[1])
