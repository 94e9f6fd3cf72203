"""Watches a bucket that is published: finds what changes, hashes it, and gives it a change number.

A change is found by ETag, size and time together. The listing is what counts; events of the server only make it
quicker.
"""

import asyncio
import logging
import random
from array import array
from collections import Counter, OrderedDict
from collections.abc import Iterable
from pathlib import Path

from rmb_peer.bao.core import encode_outboard
from rmb_peer.bridges.core.sidecars import PREFIX, outboard_key
from rmb_peer.bridges.objects.engine import small_engine
from rmb_peer.bridges.objects.hashing import Hashing
from rmb_peer.bridges.objects.notes import Sidecars
from rmb_peer.bridges.objects.pace import Pace
from rmb_peer.bridges.objects.published import Noted, PublishedBucket
from rmb_peer.bridges.s3.store import ObjectChanged, ObjectGone, S3Store, StoreError, Version
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.logs import event, get_logger

SMALL_BYTES = 1024 * 1024
"""Objects up to this size are read at once, several at a time; larger ones one after the other."""

WORKERS = 12
CACHE_BYTES, CACHE_OBJECTS = 4 * 1024 * 1024, 4096
"""Contents of small objects that are kept for those who will ask for them now."""

LISTING_SHARE = 4
"""A listing that takes long is followed by a pause of so many times its length."""

RETRY_S_FIRST, RETRY_S_MAX = 0.5, 30.0

_LOG = get_logger("bridge")


class Publisher:
    """One bucket.

    Attributes:
        bucket: what is known of it.
        last_error: why it cannot be watched; empty while all is well.
        counts: objects hashed, and what went wrong.
        hashing: objects that wait to be hashed, with their sizes.
    """

    def __init__(self, store: S3Store, bucket: PublishedBucket, folder: Path, poll_s: float, pace: Pace) -> None:
        """Watch it with a listing every `poll_s`; keep unfinished work in `folder`."""
        self._store, self.bucket, self._folder, self._poll_s, self._pace = store, bucket, folder, poll_s, pace
        self.last_error = ""
        self.counts: Counter[str] = Counter()
        self.hashing: dict[str, int] = {}
        self._unread: set[str] = set()
        self._is_idle = asyncio.Event()
        self.news = asyncio.Event()
        """Set, and replaced, when there are new changes."""
        self._small: asyncio.Queue[tuple[str, Version]] = asyncio.Queue(4 * WORKERS)
        self._large: asyncio.Queue[tuple[str, Version]] = asyncio.Queue()
        self._looked_at: set[str] = set()
        self._look = asyncio.Event()
        self._again: set[str] = set()
        self._ready: list[Noted] = []
        self._is_ready = asyncio.Event()
        self._cache: OrderedDict[bytes, bytes] = OrderedDict()
        self._cached_bytes = 0
        self._sidecars = Sidecars(store, bucket.name, self._failed)

    async def run(self) -> None:
        """Watch until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for _ in range(WORKERS):
                tasks.create_task(self._work(self._small))
            sidecars = self._sidecars.run(self.bucket, "", lambda: bool(self.hashing))
            for work in (self._work(self._large), self._number(), sidecars, self._look_at_named()):
                tasks.create_task(work)
            await self._watch()

    def look(self, keys: Iterable[str]) -> None:
        """Something has happened to these objects."""
        self._looked_at.update(key for key in keys if not key.startswith(PREFIX))
        self._look.set()

    def cached(self, root: bytes) -> bytes | None:
        """The content of a small object that was hashed a moment ago."""
        return self._cache.get(root)

    # --- finding changes ----------------------------------------------------------------------------------------------

    async def _watch(self) -> None:
        clock = asyncio.get_running_loop().time
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            begun_s = clock()
            try:
                await self._list()
                self.last_error = ""
                pauses.reset()
            except StoreError as error:
                self._failed(str(error))
                await asyncio.sleep(min(pauses.next_s(), self._poll_s))
                continue
            listed_s = clock() - begun_s
            if not self.bucket.is_whole:
                await self._until_idle()
                self.look(self._unread)  # one that is deleted by now is in no listing
                if not self._unread:
                    await asyncio.to_thread(self.bucket.note_whole)
                    self._tell()
            await asyncio.sleep(max(self._poll_s, LISTING_SHARE * listed_s))

    async def _until_idle(self) -> None:
        """Wait until everything that was found has its number, or cannot be read."""
        while self.hashing or self._looked_at:
            self._is_idle.clear()
            await self._is_idle.wait()

    async def _list(self) -> None:
        bucket = self.bucket
        through = bucket.last
        if through == 0:  # nothing is known: what rhio, or an earlier life of this bridge, has noted is taken over
            await self._sidecars.find()
        seen = array("Q")  # a set would take ten times the memory
        async for page in self._store.pages(bucket.name, leave_out=PREFIX):
            self.last_error = ""
            changed, unchanged = await asyncio.to_thread(bucket.compare, page)
            seen.extend(unchanged)
            for key in changed:
                await self._hash(key, page[key])
        missing = await asyncio.to_thread(bucket.unseen, seen, through)
        for start in range(0, len(missing), WORKERS):
            await asyncio.gather(*map(self._look_at, missing[start : start + WORKERS]))
        await asyncio.to_thread(bucket.forget_gone)

    async def _look_at_named(self) -> None:
        while True:
            await self._look.wait()
            self._look.clear()
            for key in list(self._looked_at):
                try:
                    await self._look_at(key)
                except StoreError as error:
                    self._failed(str(error))
                self._looked_at.discard(key)
            self._is_idle.set()

    async def _look_at(self, key: str) -> None:
        """See what is there now."""
        try:
            version, _ = await self._store.head(self.bucket.name, key)
        except ObjectGone:
            self._unread.discard(key)
            if key not in await asyncio.to_thread(self.bucket.living, [key]):
                return
            await asyncio.to_thread(self.bucket.note_gone, [key])
            self._tell()
            await self._sidecars.remove(key)
            return
        changed, _ = self.bucket.compare({key: version})
        if changed:
            await self._hash(key, version)

    async def _hash(self, key: str, version: Version) -> None:
        if key in self.hashing:
            self._again.add(key)
        else:
            self.hashing[key] = version.size
            await (self._small if version.size <= SMALL_BYTES else self._large).put((key, version))

    # --- hashing ------------------------------------------------------------------------------------------------------

    async def _work(self, queue: "asyncio.Queue[tuple[str, Version]]") -> None:
        while True:
            key, version = await queue.get()
            try:
                noted = await self._noted(key, version)
            except (ObjectChanged, ObjectGone):  # the next listing shows what is there now
                self.counts["changed while it was read"] += 1
                self.look([key])
            except (StoreError, OSError) as error:
                self._failed(str(error))
                self._unread.add(key)
            else:
                self._unread.discard(key)
                self._ready.append(noted)
                self._is_ready.set()
                self.counts["hashed"] += 1
                continue
            self._finished(key)

    def _finished(self, key: str) -> None:
        del self.hashing[key]
        if key in self._again:
            self._again.discard(key)
            self.look([key])
        self._is_idle.set()

    async def _noted(self, key: str, version: Version) -> Noted:
        known = await self._sidecars.taken_over(key, version)
        if known is not None:
            self.counts["taken over"] += 1
            _, headers = await self._store.head(self.bucket.name, key)
            return Noted(key, version, known[0].root, headers)
        if version.size > SMALL_BYTES:
            return await self._large_noted(key, version)
        await self._pace.take(version.size)
        version, headers, content = await self._store.read_whole(self.bucket.name, key, SMALL_BYTES)
        root, outboard = await asyncio.to_thread(encode_outboard, content, engine=small_engine())
        if outboard:
            await self._store.put(self.bucket.name, outboard_key(key), outboard)
        self._keep(root, content)
        return Noted(key, version, root, headers)

    async def _large_noted(self, key: str, version: Version) -> Noted:
        _, headers = await self._store.head(self.bucket.name, key)
        root, outboard = await Hashing(self._store, self._folder, self._pace).run(self.bucket.name, key, version)
        try:
            with outboard.open("rb") as file:
                await self._store.put(self.bucket.name, outboard_key(key), file)
        finally:
            outboard.unlink()
        return Noted(key, version, root, headers)

    def _keep(self, root: bytes, content: bytes) -> None:
        if root in self._cache or not content:
            return
        self._cache[root] = content
        self._cached_bytes += len(content)
        while self._cached_bytes > CACHE_BYTES or len(self._cache) > CACHE_OBJECTS:
            self._cached_bytes -= len(self._cache.popitem(last=False)[1])

    # --- telling ------------------------------------------------------------------------------------------------------

    async def _number(self) -> None:
        """Give numbers to what is ready; while one write is under way the next ones gather."""
        while True:
            await self._is_ready.wait()
            self._is_ready.clear()
            ready, self._ready = self._ready, []
            await asyncio.to_thread(self.bucket.note, ready)
            self._tell()
            for one in ready:
                self._finished(one.key)
            self._sidecars.wake()

    def _tell(self) -> None:
        self.news.set()
        self.news = asyncio.Event()

    def _failed(self, why: str) -> None:
        self.counts["failed"] += 1
        if why != self.last_error:
            event(_LOG, logging.WARNING, "a published bucket is in trouble", bucket=self.bucket.name, reason=why)
        self.last_error = why
