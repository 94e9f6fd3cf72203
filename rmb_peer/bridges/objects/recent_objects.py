"""A second look at the metadata of published objects that were read just after their upload.

S3 gives modification times in whole seconds, and new metadata keeps the ETag. So no listing shows a change of metadata
within the second of the upload.
"""

import asyncio
from collections.abc import Callable

from rmb_peer.bridges.objects.publisher_db import PublishedBucket
from rmb_peer.bridges.s3.headers import Headers, has_headers
from rmb_peer.bridges.s3.store import ObjectGone, S3Store, StoreError

WAIT_S = 1.0
"""The resolution of modification times. Any later change gives the object another time."""

BATCH = 64
UNDER_WAY = 4


class RecentObjects:
    """Background check of the objects that the change log marks as recent.

    Attributes:
        due: set it when there may be such objects.
    """

    def __init__(self, store: S3Store, bucket: PublishedBucket, look: Callable[[list[str]], None]) -> None:
        """Set up the check. `look` is called with keys that have changed or cannot be read."""
        self._store = store
        self._bucket = bucket
        self._look = look
        self._slots = asyncio.Semaphore(UNDER_WAY)
        self.due = asyncio.Event()

    async def run(self) -> None:
        """Compare the metadata of each recent object once, until cancelled. Failures are retried in the next round."""
        while True:
            await self.due.wait()
            self.due.clear()
            through = self._bucket.last
            await asyncio.sleep(WAIT_S)
            after = 0
            while batch := await asyncio.to_thread(self._bucket.recent, after, through, BATCH):
                after = batch[-1][0]
                compared = await asyncio.gather(*(self._compare(*one) for one in batch))
                await asyncio.to_thread(self._bucket.note_compared, list(filter(None, compared)))

    async def _compare(self, number: int, key: str | None, announced: Headers) -> int | None:
        """Return the change number `number`, or `None` if the object has to be compared again."""
        if key is None:
            return number
        try:
            async with self._slots:
                _, headers = await self._store.head(self._bucket.name, key)
        except ObjectGone:  # the next listing finds the deletion or the outage
            return None
        except StoreError:
            self._look([key])
            return None
        if not has_headers(headers, announced, tags=False):
            await asyncio.to_thread(self._bucket.doubt, key)
            self._look([key])
        return number
