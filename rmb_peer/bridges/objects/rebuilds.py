"""Detection of a published bucket that was created again or restored. What such a bucket lacks was not deleted."""

import asyncio
import logging
from collections.abc import Mapping

from rmb_peer.bridges.objects.listings import STALLED_S
from rmb_peer.bridges.objects.publisher_db import PublishedBucket
from rmb_peer.bridges.s3.store import AccessDenied, ObjectGone, S3Store, StoreError, Version
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("bridge")


class Rebuilds:
    """Records in a bucket's change log each sign that the bucket was rebuilt."""

    def __init__(self, store: S3Store, bucket: PublishedBucket, prefix: str) -> None:
        """Watch `bucket`, whose keys below `prefix` are published."""
        self._store = store
        self._bucket = bucket
        self._prefix = prefix
        self._may_ask = True
        self._lacks_date = False
        self._has_warned = False
        self._judged: set[int] = set()  # change numbers: an object stays backdated until it is hashed

    async def check_error(self, error: StoreError) -> None:
        """Record a sign if the S3 server itself says that the bucket is missing. A proxy's 404 has no such code."""
        if error.code == "NoSuchBucket":
            await self._note_sign()

    async def check_objects(self, changed: Mapping[str, Version]) -> None:
        """Record a sign if the date of one of the `changed` objects went back, and no ordinary action explains it."""
        if not changed:
            return
        backdated = await asyncio.to_thread(self._bucket.backdated, changed)
        for number, key in backdated.items():
            if number not in self._judged and await self._is_restored(key, changed[key]):
                await self._note_sign()
                self._judged.update(backdated)

    async def _is_restored(self, key: str, older: Version) -> bool:
        if "-" in older.etag:  # AWS dates a multipart upload by its start
            return False
        try:
            current, _ = await self._store.head(self._bucket.name, key)
            # The listing may be outdated. And deleting a version uncovers the one before it.
            return current.etag == older.etag and not await self._store.has_versions(self._bucket.name, key)
        except StoreError as error:
            return not isinstance(error, ObjectGone)

    async def _note_sign(self) -> None:
        await asyncio.to_thread(self._bucket.note_origin, self._bucket.created_ms, is_rebuilt=True)

    def warn_without_date(self) -> None:
        """Say once if the server withholds the creation date. Call this when the bucket is known to exist."""
        if self._lacks_date and not self._has_warned:
            self._has_warned = True
            text = "cannot read the bucket's creation date, so a rebuild can look like deletions"
            remedy = "use a login of the bucket's account with s3:ListAllMyBuckets, or use versioned targets"
            event(_LOG, logging.WARNING, text, bucket=self._bucket.name, remedy=remedy)

    async def check_date(self) -> None:
        """Record the bucket's creation date, and a sign if it was created again. An unknown date is no sign."""
        try:
            if self._may_ask:
                async with asyncio.timeout(STALLED_S):  # `wait_for` can lose a cancellation
                    await self._compare_dates()
        except (StoreError, TimeoutError) as error:
            # Repeated denials would fill the server's audit log. A rebuilt server may only lack its policies yet.
            self._may_ask = bool(self._bucket.created_ms) or not isinstance(error, AccessDenied)
            self._lacks_date = isinstance(error, StoreError) and not error.concerns_all_keys

    async def _compare_dates(self) -> None:
        bucket = self._bucket
        created_ms = await self._store.created_ms(bucket.name)
        self._lacks_date = not created_ms
        if created_ms in (0, bucket.created_ms):
            return
        is_rebuilt = bool(bucket.created_ms) and not await self._has_object_before(created_ms)
        await asyncio.to_thread(bucket.note_origin, created_ms, is_rebuilt=is_rebuilt)

    async def _has_object_before(self, time_ms: int) -> bool:
        """Return whether the first page has an older object: AWS also moves the date when a policy is edited."""
        page = await anext(self._store.pages(self._bucket.name, self._prefix))
        return any(version.modified_ns // 10**9 < time_ms // 1000 for version in page.values())
