"""Detection of replicated objects that are missing from the local bucket or were overwritten there.

A listing of the bucket is compared with the subscription's database. Each apparent difference is then checked with a
HEAD request, because objects change during a listing and some servers omit keys from it.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from weakref import WeakSet

from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.core.copy_marks import is_restored
from rmb_peer.bridges.core.sidecars import PREFIX
from rmb_peer.bridges.objects.local import LocalObjects
from rmb_peer.bridges.objects.subscriber_db import ReplicatedObject, SubscribedBucket
from rmb_peer.bridges.restarts import short
from rmb_peer.bridges.s3.headers import Headers, lacks_headers
from rmb_peer.bridges.s3.store import BucketMissing, ObjectArchived, ObjectChanged, ObjectGone, StoreError, Version
from rmb_peer.runtime.concurrency.tasks import is_set_within

EVERY_S = 15.0
RETRY_S = 3.0
"""Delay between two listings of the local bucket, and the retry delay after a failed one."""

FREE_PAGES = 4
PAGE_EVERY_S = 5.0
"""Pacing of the periodic listing of the local S3 bucket.

The first `FREE_PAGES` pages of keys are read without delay; each later page is followed by `PAGE_EVERY_S` seconds of
pause.
"""

INSPECTORS = 8
KEYS_MAX = 100
"""Maximum number of object keys that a check of the local S3 bucket lists as missing, and likewise as overwritten."""

MISSING = "missing"
REPLACED = "replaced"
RESTORED = "restored"
"""Replaced by `bridge restore`. Such an object is reported apart, but fetched again like any `REPLACED` one."""


@dataclass
class Differences:
    """The missing and replaced objects found by one comparison of the local bucket with the database.

    Attributes:
        counts, keys: how many objects are `MISSING`, `REPLACED` or `RESTORED`, and the first `KEYS_MAX` keys of each.
    """

    counts: Counter[str] = field(default_factory=Counter)
    keys: dict[str, list[str]] = field(default_factory=lambda: {MISSING: [], REPLACED: [], RESTORED: []})

    def add(self, kind: str, key: str) -> None:
        """Record that the object `key` is missing from the local bucket or was overwritten there.

        Every object is counted, but at most `KEYS_MAX` keys are listed per kind.
        """
        self.counts[kind] += 1
        if len(self.keys[kind]) < KEYS_MAX:
            self.keys[kind].append(key)


class _RowSet:
    """A set of row ids as a bitmap, so that millions of them take little memory."""

    def __init__(self) -> None:
        self._blocks: dict[int, int] = {}

    def add(self, row: int) -> None:
        self._blocks[row >> 10] = self._blocks.get(row >> 10, 0) | 1 << (row & 1023)

    def __contains__(self, row: object) -> bool:
        return isinstance(row, int) and bool(self._blocks.get(row >> 10, 0) >> (row & 1023) & 1)


class KeyFilter:
    """A 128 KiB Bloom filter of object keys, with one hash function; it may report false positives."""

    _BITS = 1 << 20

    def __init__(self) -> None:
        self._bits = bytearray(self._BITS // 8)

    def add(self, key: str) -> None:
        """Add `key` to the filter."""
        byte, bit = divmod(hash(key) % self._BITS, 8)
        self._bits[byte] |= 1 << bit

    def __contains__(self, key: str) -> bool:
        byte, bit = divmod(hash(key) % self._BITS, 8)
        return bool(self._bits[byte] >> bit & 1)


class BucketComparison:
    """An on-demand check that the objects recorded as replicated are still in the local S3 bucket and not overwritten.

    Attributes:
        listed: the number of objects listed by all comparisons so far.
        may_inspect: cleared while the database may be outdated; a comparison then waits after its listing.
        on_returned: called by a repairing comparison with the keys that hold an object despite a tombstone.
        on_occupied: called by it with the ids of the rows whose key holds an object that they do not record.
    """

    def __init__(
        self,
        local: LocalObjects,
        notes: SubscribedBucket,
        lost: Callable[[int], None],
        *,
        on_returned: Callable[[Sequence[str]], Awaitable[None]] | None,
        on_occupied: Callable[[Container[int]], Awaitable[None]] | None,
    ) -> None:
        """Compare the bucket `local` with the database `notes`.

        `lost` is called with the number of missing or replaced objects whenever some are queued to be fetched again.
        """
        self._local = local
        self._notes = notes
        self._lost = lost
        self._inspecting = asyncio.Lock()
        self._intact: WeakSet[_RowSet] = WeakSet()  # one for each comparison in progress
        self._unknown: KeyFilter | None = None
        self.listed = 0
        self.on_returned = on_returned
        self.on_occupied = on_occupied
        self.may_inspect = asyncio.Event()
        self.may_inspect.set()

    def may_be_unknown(self, key: str) -> bool:
        """Return whether the local S3 bucket may hold an object under `key` that this subscription did not write.

        The answer comes from the last listing of the bucket, and is true if there has been no listing.
        """
        return self._unknown is None or key in self._unknown

    def just_stored(self, rows: Sequence[int]) -> None:
        """Tell all running checks of the local S3 bucket that the objects with these database row ids were just stored.

        A check's listing may already be past their keys, and would otherwise make the objects look missing.
        """
        for intact in self._intact:
            for row in rows:
                intact.add(row)

    async def run(
        self, refetch: tuple[str, ...], after_page: Callable[[int], Awaitable[None]] | None = None, *,
        inspect: bool = True,
    ) -> Differences:  # fmt: skip
        """List the local S3 bucket, compare it with the database of replicated objects, and return the differences.

        Args:
            refetch: the kinds of difference (`MISSING`, `REPLACED`) whose objects are queued to be fetched again.
            after_page: called with the number of each page of the listing.
            inspect: if false, report no differences; only remember which keys hold objects that the subscription did
                not store.

        Raises:
            StoreError, OSError: the bucket cannot be read.
        """
        wanted = self._local.wanted
        found = Differences()
        self._intact.add(intact := _RowSet())
        numbers = count(1)
        unknown = KeyFilter()
        occupied = _RowSet()
        returned: list[str] = []
        async for page in self._local.store.pages(wanted.local, wanted.prefix, leave_out=PREFIX):
            etags = {key.removeprefix(wanted.prefix): version.etag for key, version in page.items()}
            known = await asyncio.to_thread(self._notes.etags_of, list(etags))
            for key, etag in etags.items():
                row, stored_etag = known.get(key, (0, None))
                if stored_etag == etag:
                    intact.add(row)
                else:
                    unknown.add(key)
                    occupied.add(row)
            if unrecorded := [key for key in etags if key not in known]:
                returned += await asyncio.to_thread(self._notes.tombstones.among, unrecorded)
            self.listed += len(page)
            if after_page is not None:
                await after_page(next(numbers))
        self._unknown = unknown
        await self.may_inspect.wait()
        after: str | None = "" if inspect else None
        while after is not None:
            stored, after = await asyncio.to_thread(self._notes.stored, after)
            suspects = [one for one in stored if one.id not in intact]
            for start in range(0, len(suspects), INSPECTORS):
                async with self._inspecting:
                    await self._inspect(suspects[start : start + INSPECTORS], refetch, found)
        if returned and inspect and refetch and self.on_returned is not None:
            await self.on_returned(returned)
        if inspect and refetch and self.on_occupied is not None:
            await self.on_occupied(occupied)
        return found

    async def check_headers(self, found: Differences, *, repair: bool) -> None:
        """Add the intact copies that lack their metadata to `found`. No listing shows it, so each costs a request.

        Tags count only with `repair`, because those that the login may not read look like none.
        """
        tags = repair and self._local.wanted.write.tags
        after = ""
        while copies := await asyncio.to_thread(self._notes.copies, after, INSPECTORS):
            after = copies[-1].key
            heads = await asyncio.gather(*(self._local.head(one.key, tags=tags) for one in copies))
            for one, there in zip(copies, heads, strict=True):
                if (
                    there is not None
                    and there[0].etag == one.held_etag
                    and not one.key.endswith("/")  # some servers store a folder marker as a plain directory
                    and lacks_headers(there[1], one.headers, tags=tags)
                    and await asyncio.to_thread(self._notes.note_lost_headers, one, rewrite=repair)
                ):
                    found.add(RESTORED if self._is_restored(one.key, *there) else REPLACED, one.key)

    async def _inspect(self, suspects: list[ReplicatedObject], refetch: tuple[str, ...], found: Differences) -> None:
        lost = []
        for one, there in zip(
            suspects, await asyncio.gather(*(self._local.head(one.key) for one in suspects)), strict=True
        ):
            if there is not None and not await self._differs(one, there[0]):
                continue
            kind = MISSING if there is None else REPLACED
            if await asyncio.to_thread(self._notes.note_difference, one, "" if there is None else there[0].etag):
                found.add(RESTORED if there is not None and self._is_restored(one.key, *there) else kind, one.key)
                if kind in refetch:
                    lost.append(one)
        if lost:
            await asyncio.to_thread(self._notes.lost, lost)
            self._lost(len(lost))

    def _is_restored(self, key: str, version: Version, headers: Headers) -> bool:
        wanted = self._local.wanted
        return is_restored(headers, wanted.local, wanted.prefix + key, version.etag)

    async def _differs(self, one: ReplicatedObject, version: Version) -> bool:
        """Return whether an object in the local bucket (`version`) differs from what the bridge stored there (`one`).

        If `version` has an unknown ETag, hash the content to decide. The same content can get a new ETag, for example
        after a restore from a backup.
        """
        if version.etag in (one.etag, one.other_etag):
            return version.etag != one.etag
        with suppress(ObjectChanged, ObjectGone, ObjectArchived):
            if await self._local.has_content(one.key, version, one.root, one.size, store_tree=False):
                await asyncio.to_thread(self._notes.note_etag, one, version.etag)
                return False
        return True


class Audit:
    """Periodic check that replicated objects are still in the local S3 bucket; missing ones are fetched again.

    Attributes:
        error: why the local bucket cannot be verified.
        latest: the result of the latest comparison of the bucket with the bridge's database.
        verified_s: when that comparison ended, on the monotonic clock; `None` before the first comparison.
        is_bucket_missing: whether the latest attempt found no bucket.
        may_store: an event that allows writing objects; set unless the bucket is missing or has not been listed yet.
    """

    def __init__(self, comparison: BucketComparison, wanted: BucketSubscription) -> None:
        self._comparison = comparison
        self._wanted = wanted
        self.error = "the local bucket has not been listed yet"
        self.latest = Differences()
        self.verified_s: float | None = None
        self.is_bucket_missing = False
        self.may_store = asyncio.Event()
        self._is_due = asyncio.Event()
        self._is_paced = False

    def soon(self) -> None:
        """Compare the local bucket with the database now, without the usual pauses between pages of the S3 listing."""
        self._is_paced = False
        self._is_due.set()

    async def run(self) -> None:
        """Compare the local bucket with the database periodically until cancelled."""
        wanted = self._wanted
        refetch = (MISSING,) if wanted.overwrite else (MISSING, REPLACED)  # without `overwrite` they are then skipped
        while True:
            self._is_due.clear()
            try:
                found = await self._comparison.run(refetch, self._after_page, inspect=wanted.repair is not False)
            except (StoreError, OSError) as error:
                self.error = short(f"cannot verify the local bucket: {error}")
                self._is_paced = False
                self.is_bucket_missing = isinstance(error, BucketMissing)
                (self.may_store.clear if self.is_bucket_missing else self.may_store.set)()
            else:
                self.latest = Differences() if REPLACED in refetch else found
                self.error = ""
                self.verified_s = time.monotonic()
                self._is_paced = True
                self.is_bucket_missing = False
                self.may_store.set()
            await is_set_within(self._is_due, RETRY_S if self.error else EVERY_S)

    async def _after_page(self, number: int) -> None:
        if number > 1:  # a small bucket is compared first, so that an empty one costs no lookup per object
            self.is_bucket_missing = False
            self.may_store.set()
        if number > FREE_PAGES:
            self.error = ""
            if self._is_paced and not self._is_due.is_set():
                await asyncio.sleep(PAGE_EVERY_S)
