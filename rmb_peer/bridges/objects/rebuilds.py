"""Detection of a published bucket that was lost and created again. What such a bucket lacks was not deleted."""

import asyncio

from rmb_peer.bridges.objects.listings import STALLED_S
from rmb_peer.bridges.objects.publisher_db import PublishedBucket
from rmb_peer.bridges.s3.store import AccessDenied, S3Store, StoreError


class Rebuilds:
    """Records in a bucket's change log each sign that the bucket was rebuilt."""

    def __init__(self, store: S3Store, bucket: PublishedBucket, prefix: str) -> None:
        """Watch `bucket`, whose keys below `prefix` are published."""
        self._store = store
        self._bucket = bucket
        self._prefix = prefix
        self._may_ask = True

    async def check_error(self, error: StoreError) -> None:
        """Record a sign if the S3 server itself says that the bucket is missing. A proxy's 404 has no such code."""
        if error.code == "NoSuchBucket":
            await asyncio.to_thread(self._bucket.note_origin, self._bucket.created_ms, is_rebuilt=True)

    async def check_date(self) -> None:
        """Record the bucket's creation date, and a sign if it was created again. An unknown date is no sign."""
        try:
            if self._may_ask:
                await asyncio.wait_for(self._compare_dates(), STALLED_S)
        except (StoreError, TimeoutError) as error:
            # Repeated denials would fill the server's audit log. A rebuilt server may only lack its policies yet.
            self._may_ask = bool(self._bucket.created_ms) or not isinstance(error, AccessDenied)

    async def _compare_dates(self) -> None:
        bucket = self._bucket
        created_ms = await self._store.created_ms(bucket.name)
        if created_ms in (0, bucket.created_ms):
            return
        is_rebuilt = bool(bucket.created_ms) and not await self._has_object_before(created_ms)
        await asyncio.to_thread(bucket.note_origin, created_ms, is_rebuilt=is_rebuilt)

    async def _has_object_before(self, time_ms: int) -> bool:
        """Return whether the first page has an older object: AWS also moves the date when a policy is edited."""
        page = await anext(self._store.pages(self._bucket.name, self._prefix))
        return any(version.modified_ns // 10**9 < time_ms // 1000 for version in page.values())
