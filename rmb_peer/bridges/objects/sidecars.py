"""Reading and writing of sidecars: files below `.rhio/` in a bucket with each object's root hash and hash tree.

They are written with the lowest priority, because only rhio (another bridge implementation) and a bridge that has lost
its database need them.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import BinaryIO, Protocol

from rmb_peer.bridges.core.object_safety import unsafe_key
from rmb_peer.bridges.core.parts import GROUP_BYTES
from rmb_peer.bridges.core.sidecars import (
    META,
    META_BYTES_MAX,
    META_TYPE,
    OUTBOARD,
    PREFIX,
    Meta,
    former_key,
    meta_key,
    outboard_key,
)
from rmb_peer.bridges.s3 import trash_keys
from rmb_peer.bridges.s3.headers import Headers
from rmb_peer.bridges.s3.store import (
    AccessDenied,
    ObjectArchived,
    ObjectChanged,
    ObjectGone,
    S3Store,
    StoreError,
    Version,
)
from rmb_peer.runtime.logs import event, get_logger

BATCH = 128
WRITERS = 8
"""Number of sidecars (files with an object's hashes) that are written to S3 concurrently.

It drops to one while objects are being hashed or fetched.
"""

RETRY_S = 10.0

_LOG = get_logger("bridge")


class SidecarBacklog(Protocol):
    """The interface of a database that tracks which S3 objects still lack a sidecar (a file with their hash)."""

    def without_sidecar(self, after: int, count: int) -> list[tuple[int, Meta]]:
        """Return up to `count` objects whose sidecar (hash metadata file) is not written yet.

        Each item is the object's number in the database and the metadata to write. The numbers ascend and are greater
        than `after`, so the last one is the `after` for the next page.
        """
        ...

    def note_sidecars(self, written: Sequence[tuple[int, Meta]]) -> None:
        """Record that these sidecars (hash metadata files) have been written to the bucket."""
        ...


class Sidecars:
    """Reader and background writer of one bucket's sidecars: files with each object's root hash and hash tree.

    Attributes:
        is_idle: whether a write has been attempted for every pending sidecar.
        written: the number of sidecars written since this object was created.
        last_error: why the last attempt to write the pending sidecars failed.
        is_read_only: whether nothing is written to the bucket.
    """

    def __init__(
        self, store: S3Store, bucket: str, failed: Callable[[str], None], *, is_optional: bool = False
    ) -> None:
        """Manage the sidecars (files with each object's hashes) of `bucket`, and report write errors to `failed`.

        With `is_optional`, a denied write or a full bucket is no error: it sets `is_read_only`, which stops all writes.
        """
        self._is_optional = is_optional
        self.is_read_only = False
        self.last_error = ""
        self._store = store
        self._bucket = bucket
        self._failed = failed
        self._waiting: dict[str, tuple[int, Meta]] = {}
        self._batch: set[str] = set()
        self._writing = asyncio.Lock()
        self._is_due = asyncio.Event()
        self._found: set[str] = set()
        self.is_idle = False
        self.written = 0

    async def run(self, objects: SidecarBacklog, prefix: str, is_busy: Callable[[], bool]) -> None:
        """Write the missing sidecars (hash metadata files) of `objects` to the bucket until cancelled.

        `prefix` is prepended to each object key. While `is_busy` returns true, only one file is written at a time.
        """
        while not self.is_read_only:
            self._is_due.clear()
            after = 0
            errors = list[str]()
            while batch := await asyncio.to_thread(objects.without_sidecar, after, BATCH):
                after = batch[-1][0]
                written = list[tuple[int, Meta]]()
                self._waiting = {prefix + meta.key: (number, meta) for number, meta in batch}
                self._batch = set(self._waiting)
                async with self._writing:
                    await asyncio.gather(*(self._write(written, errors) for _ in range(1 if is_busy() else WRITERS)))
                await asyncio.to_thread(objects.note_sidecars, written)
                self.written += len(written)
                if len(errors) >= BATCH or self.is_read_only:
                    break
            self.is_idle = not self._is_due.is_set()
            if errors:
                self._failed(errors[0])
                self.last_error = errors[0]
                await asyncio.sleep(RETRY_S)
            else:
                self.last_error = ""
                await self._is_due.wait()
        self.last_error = ""

    async def _write(self, written: list[tuple[int, Meta]], errors: list[str]) -> None:
        while self._waiting:
            key, (number, meta) = self._waiting.popitem()
            try:
                if await self._put(meta_key(key), meta.to_json(), META_TYPE):
                    written.append((number, meta))
            except StoreError as error:
                errors.append(str(error))

    async def put_tree(self, key: str, tree: bytes | BinaryIO) -> bool:
        """Write the BLAKE3 hash tree of the object `key` to the S3 bucket as a separate file, and return true.

        Return false instead if the bucket is read-only or the write fails: a publisher can do without that file.
        """
        try:
            return await self._put(outboard_key(key), tree, ())
        except StoreError as error:
            if not self.last_error:  # or a lasting error would be logged for each object
                self._failed(str(error))
            return False

    async def _put(self, sidecar: str, data: bytes | BinaryIO, headers: Headers) -> bool:
        if self.is_read_only:
            return False
        try:
            await self._store.put(self._bucket, sidecar, data, headers)
        except StoreError as error:
            if not self._is_optional or not (isinstance(error, AccessDenied) or error.is_full):
                raise
            self._become_read_only(str(error))
            return False
        return True

    def _become_read_only(self, why: str) -> None:
        if not self.is_read_only:
            text = "the bucket denies writes: hash trees are kept in the data directory"
            event(_LOG, logging.INFO, text, bucket=self._bucket, reason=why)
        self.is_read_only = True

    def wake(self) -> None:
        """Wake the background task that writes sidecars (hash metadata files), because more objects need one."""
        self.is_idle = False
        self._is_due.set()

    async def written_for(self, key: str) -> None:
        """Wait until no write of the sidecar of `key` is in progress."""
        if key in self._batch:
            async with self._writing:
                pass

    async def remove(self, key: str) -> None:
        """Delete the files that hold a deleted object's hash and hash tree, unless the bucket is read-only."""
        self._waiting.pop(key, None)
        if self.is_read_only:
            return
        for sidecar in (meta_key(key), outboard_key(key)):
            await self._store.delete(self._bucket, sidecar)
        for sidecar in filter(None, (former_key(key, META), former_key(key, OUTBOARD))):
            with suppress(StoreError):  # not every server accepts the name
                await self._store.delete(self._bucket, sidecar)

    async def find(self, limit: int | None = None) -> None:
        """List the sidecars (hash metadata files) already in the bucket, so their objects need not be hashed again.

        Stop after about `limit` of them. `taken_over` reads the listed files.
        """
        try:
            async for page in self._store.pages(self._bucket, PREFIX, leave_out=trash_keys.FOLDER):
                self._found.update(key for key in page if key.endswith(META))
                if limit is not None and len(self._found) >= limit:
                    return
        except AccessDenied:  # a login may be limited to the published prefix
            if not self._is_optional:
                raise

    def take_unused(self, needed: Iterable[str]) -> list[str]:
        """Forget the unread sidecars that `find` listed, except for the objects `needed`. Return their object keys."""
        unused = self._found.difference(map(meta_key, needed))
        self._found -= unused
        return [key for name in unused if not unsafe_key("", key := name[len(PREFIX) : -len(META)])]

    async def taken_over(self, key: str, version: Version | None = None) -> tuple[Meta, Version] | None:
        """Read the sidecar (hash metadata file) that the bucket already had for the object `key`, to avoid hashing it
        again.

        Return the metadata and the object's version; `version` defaults to the current version. Return `None` unless
        the method `find` listed a sidecar that matches that version. Sidecars written by rhio (another bridge
        implementation) have no ETag, so they are matched by modification time.
        """
        if meta_key(key) not in self._found:
            return None
        self._found.discard(meta_key(key))
        with suppress(ObjectGone, ObjectChanged, ObjectArchived, AccessDenied):
            version = version or (await self._store.head(self._bucket, key))[0]
            written, _, data = await self._store.read_whole(self._bucket, meta_key(key), META_BYTES_MAX)
            meta = Meta.from_json(data)
            if meta is None or meta.size != version.size or not meta.is_complete:
                return None
            if meta.etag != version.etag and (meta.etag is not None or written.modified_ns < version.modified_ns):
                return None
            if version.size > GROUP_BYTES:
                tree, _ = await self._store.head(self._bucket, outboard_key(key))
                if self._is_optional and tree.modified_ns < version.modified_ns:  # left from before a read-only period
                    return None
            return meta, version
        return None
