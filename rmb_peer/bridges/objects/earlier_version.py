"""Reuse of unchanged data from the version of an object that the local bucket already has, to download less.

That version's hash tree is read from its sidecar file. The tree only suggests which byte ranges are unchanged. Reused
data is verified like downloaded data. So an altered or deleted copy or sidecar only costs a download (spec bridge
11.3).
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from rmb_peer.bao.core.geometry import pairs_bytes
from rmb_peer.bridges.core.parts import CHUNK_LOG, pieces
from rmb_peer.bridges.core.sidecars import outboard_key
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter
from rmb_peer.bridges.objects.tree_file import TreeFile
from rmb_peer.bridges.objects.tree_parts import gaps, unchanged
from rmb_peer.bridges.s3.store import S3Store, StoreError

READ_BYTES = 1024 * 1024
"""Maximum bytes that are read from the local bucket at a time."""

Keep = Callable[[int, memoryview], Awaitable[bool]]
"""Callback `(start, data)` that verifies a byte range of the new version, and returns whether it has kept it."""


class EarlierVersion:
    """Reader of the byte ranges that an object in the local bucket shares with its next version."""

    def __init__(self, store: S3Store, place: tuple[str, str], pace: ByteRateLimiter) -> None:
        """Set up a reader for the local object at `place` (bucket and key), with the rate limit `pace`.

        Nothing is read until `load` is called.
        """
        self._store = store
        self._place = place
        self._pace = pace
        self._tree: TreeFile | None = None
        self._etag = ""

    async def load(self, path: Path) -> None:
        """Copy the hash tree of the object's earlier version from the local bucket to the file `path`.

        The caller deletes the file. If the tree cannot be read, no data of that version is reused.
        """
        bucket, key = self._place
        try:
            version, _ = await self._store.head(bucket, key)
            with path.open("wb") as file:
                for start, length in pieces(0, pairs_bytes(version.size, CHUNK_LOG), READ_BYTES):
                    file.write(await self._store.read(bucket, outboard_key(key), None, start, length))
        except StoreError:
            return
        self._tree = TreeFile(path, version.size)
        self._etag = version.etag

    async def reuse(self, new: TreeFile, span: range, keep: Keep) -> list[range]:
        """Take unchanged data from the local, earlier version of an object. Return the byte ranges still to download.

        Only the byte range `span` is considered. `new` is the hash tree of the version that is being downloaded. Each
        unchanged range is passed to `keep(offset, data)`, which returns whether it accepts the data.
        """
        kept: list[range] = []
        for start, length in pieces(span.start, span.stop, READ_BYTES):
            if self._tree is None:
                break
            runs = await asyncio.to_thread(_unchanged, self._tree, new, range(start, start + length))
            if runs and (data := await self._read(first := runs[0].start, runs[-1].stop)):
                kept += [run for run in runs if await keep(run.start, data[run.start - first : run.stop - first])]
        return gaps(span, kept)

    async def _read(self, start: int, stop: int) -> memoryview | None:
        await self._pace.take(stop - start)
        try:
            return memoryview(await self._store.read(*self._place, self._etag, start, stop - start))
        except StoreError:
            self._tree = None
            return None


def _unchanged(old: TreeFile, new: TreeFile, span: range) -> list[range]:
    with old.opened() as before, new.opened() as now:
        return unchanged(before, now, span)
