"""Writes and reads the sidecars of a bucket.

They are written behind everything else: they are for rhio, and for a bridge that has lost its own notes.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import BinaryIO, Protocol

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
from rmb_peer.bridges.s3.store import (
    AccessDenied,
    Headers,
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
"""Sidecars on their way at once; only one while objects are."""

RETRY_S = 10.0

_LOG = get_logger("bridge")


class Described(Protocol):
    """Knows which objects have no sidecar yet, also after a kill."""

    def without_sidecar(self, after: int, count: int) -> list[tuple[int, Meta]]:
        """The next of them, each with a rising number."""
        ...

    def note_sidecars(self, written: Sequence[tuple[int, Meta]]) -> None:
        """These are in the bucket."""
        ...


class Sidecars:
    """Those of one bucket.

    Attributes:
        is_idle: whether each one that is due has been tried.
        written: how many, since the start.
        last_error: why the last attempt to write those that are due failed.
        is_read_only: whether nothing is written to the bucket.
    """

    def __init__(
        self, store: S3Store, bucket: str, failed: Callable[[str], None], *, is_optional: bool = False
    ) -> None:
        """Tell `failed` why one cannot be written. With `is_optional`, a denied write makes the bucket read-only."""
        self._is_optional, self.is_read_only, self.last_error = is_optional, False, ""
        self._store, self._bucket, self._failed = store, bucket, failed
        self._waiting: dict[str, tuple[int, Meta]] = {}
        self._is_due = asyncio.Event()
        self._found: set[str] = set()
        self.is_idle, self.written = False, 0

    async def run(self, objects: Described, prefix: str, is_busy: Callable[[], bool]) -> None:
        """Write those that `objects` lack, whose keys have `prefix` before them here, until cancelled."""
        while not self.is_read_only:
            self._is_due.clear()
            after, refused = 0, list[str]()
            while batch := await asyncio.to_thread(objects.without_sidecar, after, BATCH):
                after, written = batch[-1][0], list[tuple[int, Meta]]()
                self._waiting = {prefix + meta.key: (number, meta) for number, meta in batch}
                await asyncio.gather(*(self._write(written, refused) for _ in range(1 if is_busy() else WRITERS)))
                await asyncio.to_thread(objects.note_sidecars, written)
                self.written += len(written)
                if len(refused) >= BATCH or self.is_read_only:
                    break
            self.is_idle = not self._is_due.is_set()
            if refused:
                self._failed(refused[0])
                self.last_error = refused[0]
                await asyncio.sleep(RETRY_S)
            else:
                self.last_error = ""
                await self._is_due.wait()
        self.last_error = ""

    async def _write(self, written: list[tuple[int, Meta]], refused: list[str]) -> None:
        while self._waiting:
            key, (number, meta) = self._waiting.popitem()
            try:
                if await self._put(meta_key(key), meta.to_json(), META_TYPE):
                    written.append((number, meta))
            except StoreError as error:
                refused.append(str(error))

    async def put_tree(self, key: str, tree: bytes | BinaryIO) -> bool:
        """Store the hash tree of an object; return False if the bucket is read-only."""
        return await self._put(outboard_key(key), tree, ())

    async def _put(self, sidecar: str, data: bytes | BinaryIO, headers: Headers) -> bool:
        if self.is_read_only:
            return False
        try:
            await self._store.put(self._bucket, sidecar, data, headers)
        except AccessDenied as error:
            if not self._is_optional:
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
        """More of them are due."""
        self.is_idle = False
        self._is_due.set()

    async def remove(self, key: str) -> None:
        """The object is gone."""
        self._waiting.pop(key, None)
        if self.is_read_only:
            return
        for sidecar in (meta_key(key), outboard_key(key)):
            await self._store.delete(self._bucket, sidecar)
        for sidecar in filter(None, (former_key(key, META), former_key(key, OUTBOARD))):
            with suppress(StoreError):  # not every server accepts the name
                await self._store.delete(self._bucket, sidecar)

    async def find(self, limit: int | None = None) -> None:
        """See which ones there are, for `taken_over`; stop after about `limit` of them."""
        try:
            async for page in self._store.pages(self._bucket, PREFIX):
                self._found.update(key for key in page if key.endswith(META))
                if limit is not None and len(self._found) >= limit:
                    return
        except AccessDenied:  # a login may be limited to the published prefix
            if not self._is_optional:
                raise

    async def taken_over(self, key: str, version: Version | None = None) -> tuple[Meta, Version] | None:
        """What was noted of the version that is there, if `find` has seen a note.

        rhio does not say which version it means, but when it wrote.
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
