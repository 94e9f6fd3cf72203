"""Saves a target's objects before they are deleted or overwritten, and removes them after `trash-days`.

A source that has lost its data looks like one whose owner has deleted it, so both must be reversible.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cached_property

from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.core.changes import KEY_BYTES_MAX
from rmb_peer.bridges.objects.trash_attempts import TrashAttempts
from rmb_peer.bridges.objects.trash_copies import copy_to_trash
from rmb_peer.bridges.restarts import short
from rmb_peer.bridges.s3 import trash_keys
from rmb_peer.bridges.s3.store import ObjectGone, S3Store, StoreError, Version
from rmb_peer.runtime.logs import event, get_logger

EXPIRE_EVERY_S = 3600.0
RETRY_S = 30.0

_LOG = get_logger("bridge")


class Trash:
    """The entries of a target bucket's trash whose keys have the subscription's prefix. Inactive without `trash-days`.

    Attributes:
        is_settled: whether the first attempt to delete the expired entries has ended.
        error: why the latest such attempt failed.
        copied_bytes: the bytes copied into the trash since the start.
    """

    def __init__(self, store: S3Store, wanted: BucketSubscription, attempts: TrashAttempts) -> None:
        self._target = store
        self._wanted = wanted
        self._bucket = wanted.local
        self._attempts = attempts
        self._listed: Counter[str] | None = None
        self._added: Counter[str] = Counter()  # since the start of that listing
        self.is_settled = not wanted.trash_days
        self.error = ""
        self.copied_bytes = 0

    @cached_property
    def _store(self) -> S3Store:
        """The target, with tags in every copy."""
        return self._target.writing(replace(self._target.options, tags=True))

    @property
    def size(self) -> tuple[int, int] | None:
        """The number of entries and their bytes, or `None` before the first listing. It needs no request."""
        if self._listed is None:
            return None
        total = self._listed + self._added
        return total["objects"], total["bytes"]

    @asynccontextmanager
    async def keeping(self, key: str, *, is_expected: bool) -> AsyncIterator[None]:
        """Copy the object at the local `key` into the trash. The `with` block then deletes or overwrites it.

        If an object `is_expected` and not found, a listing must confirm that.

        Raises:
            StoreError: the object cannot be kept, and the block does not run.
        """
        try:
            version = await self._keep(key, is_expected) if self._wanted.trash_days else None
        except StoreError as error:
            failure = StoreError(f"the old version stays, because it cannot be copied into the trash: {error}")
            raise failure.with_response_of(error) from None
        yield
        if version is not None:
            await asyncio.to_thread(self._attempts.record, key, version, [])

    async def _keep(self, key: str, is_expected: bool) -> Version | None:
        """Write a new entry, also in a retry, because its name says when the version left its key."""
        try:
            version, headers = await self._store.head(self._bucket, key, tags=True)
        except ObjectGone:
            if is_expected:
                await self._store.confirm_absence(self._bucket, key)
            return None
        earlier = await self._reduce_earlier(key, version)
        entry = trash_keys.name(key, datetime.now(UTC), datetime.fromtimestamp(version.modified_ns // 10**9, UTC))
        await asyncio.to_thread(self._attempts.record, key, version, [*earlier, entry])
        await copy_to_trash(self._store, (self._bucket, key), entry, version, headers, self._count_copied)
        self._added.update(objects=1, bytes=version.size)
        for one in earlier:
            await self._withdraw(one, version)
        return version

    async def _reduce_earlier(self, key: str, version: Version) -> list[str]:
        """Remove what failed attempts have left, and return the entry that stays, if any.

        The newest complete entry stays until there is another: a request that timed out can still delete the object.
        """
        staying: list[str] = []
        for entry in reversed(await asyncio.to_thread(self._attempts.entries, key, version)):
            if not await self._exists(entry):
                await self._store.abort_uploads(self._bucket, entry)
                await self._delete_key_file(entry)
            elif staying:
                await self._withdraw(entry, version)
            else:
                staying.append(entry)
        return staying

    async def _withdraw(self, entry: str, version: Version) -> None:
        await self._delete(entry)
        self._added.subtract(Counter(objects=1, bytes=version.size))

    async def _exists(self, entry: str) -> bool:
        with suppress(ObjectGone):
            await self._store.head(self._bucket, entry)
            return True
        return False

    def _count_copied(self, size: int) -> None:
        self.copied_bytes += size

    async def run(self) -> None:
        """Delete the expired entries and measure the others, at once and then periodically, until cancelled.

        Only age counts. If a failing subscription stopped the expiry, a full target would stay full.
        """
        while self._wanted.trash_days:
            try:
                await self._expire()
                self.error = ""
            except StoreError as error:
                if not self.error:
                    event(_LOG, logging.WARNING, "cannot clean up the trash", bucket=self._bucket, reason=str(error))
                self.error = short(f"cannot clean up the trash: {error}")
            self.is_settled = True
            await asyncio.sleep(RETRY_S if self.error else EXPIRE_EVERY_S)

    async def _expire(self) -> None:
        """Raise the first `StoreError` only at the end, so that one entry does not keep all later ones."""
        began = datetime.now(UTC)
        oldest = began - timedelta(days=self._wanted.trash_days)
        added_before = self._added.copy()
        listed: Counter[str] = Counter()
        errors: list[StoreError] = []
        async for page in self._store.pages(self._bucket, trash_keys.FOLDER):
            for name, version in page.items():
                entry = trash_keys.parse(name)
                if entry is None or entry.left >= began:
                    continue
                try:
                    if not await self._has_prefix(name, entry):
                        continue
                    if entry.left < oldest:
                        await self._delete(name)
                        continue
                except StoreError as error:
                    if error.concerns_all_keys:
                        raise
                    errors = errors or [error]
                listed.update(objects=1, bytes=version.size)
        self._listed = listed
        self._added.subtract(added_before)
        if errors:
            raise errors[0]

    async def _has_prefix(self, name: str, entry: trash_keys.Entry) -> bool:
        prefix = self._wanted.prefix
        if prefix and (key_file := trash_keys.key_file(name)):
            with suppress(ObjectGone):  # an entry without a key would otherwise never expire
                _, _, key = await self._store.read_whole(self._bucket, key_file, KEY_BYTES_MAX)
                return key.startswith(prefix.encode())
        return entry.key is None or entry.key.startswith(prefix)

    async def _delete(self, entry: str) -> None:
        await self._store.delete(self._bucket, entry)
        await self._delete_key_file(entry)

    async def _delete_key_file(self, entry: str) -> None:
        if key_file := trash_keys.key_file(entry):
            await self._store.delete(self._bucket, key_file)
