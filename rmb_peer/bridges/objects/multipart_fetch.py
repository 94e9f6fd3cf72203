"""Verified, resumable download of one large object into the local bucket.

The outboard (hash tree) is fetched first, then byte ranges in any order, each verified before use. Parts are uploaded
as they complete, and the object appears when the upload is complete. After a crash, S3 lists the uploaded parts and
only the rest is fetched. A single-part object is stored with one PUT. Data that has not changed is taken from
the version that the local bucket has. After an outage, the next attempt also continues within a part.
"""

import asyncio
import hashlib
import json
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

from rmb_peer.bao.core import Damage
from rmb_peer.bao.core.constants import Bytes
from rmb_peer.bao.core.geometry import pairs_bytes
from rmb_peer.bridges.core.fetch_window import Reservation
from rmb_peer.bridges.core.object_requests import Piece
from rmb_peer.bridges.core.parts import CHUNK_LOG, part_bytes, pieces
from rmb_peer.bridges.objects.earlier_version import EarlierVersion
from rmb_peer.bridges.objects.hashing import ObjectHasher
from rmb_peer.bridges.objects.hashing_threads import in_hashing_thread
from rmb_peer.bridges.objects.partial_downloads import InterruptedDownloads, PartialDownload
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter
from rmb_peer.bridges.objects.sources import NotFetched
from rmb_peer.bridges.objects.subscriber_db import PendingObject, SubscribedBucket
from rmb_peer.bridges.objects.transfer import TransferContext
from rmb_peer.bridges.objects.tree_file import TreeFile
from rmb_peer.bridges.objects.tree_parts import gaps
from rmb_peer.bridges.s3.headers import lacks_headers
from rmb_peer.bridges.s3.store import ObjectGone, Part, S3Store

PARTS_UNDER_WAY = 3
WRONG_MAX = 5
"""Maximum downloads of a byte range that fails hash verification; after that the object is retried later."""

_Keep = Callable[[int, Bytes], Awaitable[Damage | None]]


class Superseded(Exception):
    """The author has announced a newer version of the object that is being fetched."""


class LargeFetch:
    """The resumable download of one large object into the local bucket.

    Attributes:
        outboard: the file with the object's hash tree.
        done_bytes: the object bytes that have been transferred or reused.
    """

    def __init__(
        self,
        store: S3Store,
        target: tuple[str, str],
        wanted: PendingObject,
        notes: SubscribedBucket,
        line: TransferContext,
        folder: Path,
        interrupted: InterruptedDownloads | None = None,
    ) -> None:
        """Prepare to download the object `wanted` into `target` (bucket and key), with temporary files in `folder`.

        `notes` is the subscription's record of its progress, and `line` holds the peers and limits for the download.
        `interrupted` keeps the data between attempts; without it, only complete parts are kept.
        """
        self._store = store
        self._target = target
        self._wanted = wanted
        self._notes = notes
        self._transfer = line
        self._folder = folder
        self._interrupted = interrupted or InterruptedDownloads(folder, count_max=0)
        self.outboard = folder / f"{wanted.id}-{wanted.root.hex()}.pairs"
        self._earlier_outboard = folder / f"{wanted.id}-earlier.pairs"
        self._tree = TreeFile(self.outboard, wanted.size)
        self._outboard_from: int | None = None
        self._earlier = EarlierVersion(store, target, line.local_pace)
        self._writing = threading.Lock()
        self._has_ended = False
        self._downloading = asyncio.Lock()
        fixed_at_start = json.dumps(store.options.arguments(target[1], wanted.headers), sort_keys=True)
        self._identity = hashlib.sha256(wanted.root + fixed_at_start.encode()).hexdigest()
        identity, _, self._upload = (wanted.upload or "").partition(" ")
        self._is_upload_ours = identity in (self._identity, wanted.root.hex())  # 0.5.0 recorded only the root
        self.done_bytes = 0
        self._has_downloaded = False
        self._has_stored_part = False

    @property
    def is_wasteful(self) -> bool:
        """Whether data was downloaded, and another attempt would have to download all of it again."""
        return self._has_downloaded and not self._has_stored_part

    async def run(self) -> str:
        """Download what is missing of the object, store it in the local bucket, and return its ETag.

        Raises:
            NotFetched: no source can provide the object at present.
            Superseded: the author has changed the object.
            StoreError, OSError: the object cannot be stored.
        """
        self._has_ended = False
        try:
            with self._interrupted.resumed(self._wanted) as arrived:
                return await self._run(arrived)
        finally:
            with self._writing:
                self._has_ended = True
            with suppress(OSError):
                self._earlier_outboard.unlink()

    async def _run(self, arrived: PartialDownload) -> str:
        size = self._wanted.size
        self._has_downloaded = arrived.verified_bytes > 0
        if size <= part_bytes(size):
            arrived.own(self.outboard)  # no database row refers to it
            await self._load_trees(arrived)
            etag = await self._store.put(*self._target, await self._filled(arrived, range(size)), self._wanted.headers)
            arrived.disown(self.outboard)
            return etag
        done = await self._resume_upload()
        if done is None and (recovered := await self._recover_completed()) is not None:
            return recovered
        await self._load_trees(arrived)
        return await self._in_parts(done, partial(self._fetched_part, arrived))

    async def copy(self, source: tuple[str, str], etag: str) -> str:
        """Create the object by a server-side copy in the local S3 server, and return its ETag.

        This replaces the download. `source` is the bucket and key of a local object with the same content, and `etag`
        is the source's version.

        Raises:
            ObjectChanged, ObjectGone: the source version no longer exists.
            Superseded, StoreError: as `run`.
        """

        async def copied_part(number: int, span: range) -> Part:
            part = await self._store.copy_part(*self._target, self._upload, number, source, etag, span)
            self.done_bytes += part.size
            return part

        return await self._in_parts(await self._resume_upload(), copied_part)

    async def clear_away(self) -> None:
        """Discard an unfinished download of this object, if there is one.

        Abort its S3 multipart upload and delete its temporary files. This also applies to a download of another version
        of the object.
        """
        if self._upload:
            await self._store.abort(*self._target, self._upload)
            for path in self._folder.glob(f"{self._wanted.id}-*"):
                path.unlink(missing_ok=True)
            await asyncio.to_thread(self._notes.uploads, self._wanted, None)
            self._upload = ""

    async def _in_parts(self, done: list[Part] | None, make: Callable[[int, range], Awaitable[Part]]) -> str:
        wanted = self._wanted
        if done is None:
            await self._store.abort_uploads(*self._target)  # uploads that were started but never recorded
            self._upload = await self._store.begin_upload(*self._target, wanted.headers)
            self._is_upload_ours = True
            await asyncio.to_thread(self._notes.uploads, wanted, f"{self._identity} {self._upload}")
        cut = dict(enumerate(pieces(0, wanted.size, part_bytes(wanted.size)), 1))
        have = {part.number: part for part in done or () if part.number in cut and part.size == cut[part.number][1]}
        self.done_bytes = sum(part.size for part in have.values())
        missing = iter(sorted(cut.keys() - have.keys()))

        async def work() -> None:
            for number in missing:
                if not await asyncio.to_thread(self._notes.is_newest, wanted):
                    raise Superseded
                start, size = cut[number]
                have[number] = await make(number, range(start, start + size))

        await _run_concurrently(work, PARTS_UNDER_WAY)
        self._has_stored_part = False  # a failed completion may discard all parts
        etag = await self._store.complete(*self._target, self._upload, list(have.values()))
        self._upload = ""
        return etag

    # --- recovery after a restart -------------------------------------------------------------------------------------

    async def _resume_upload(self) -> list[Part] | None:
        """Return the parts that an interrupted upload of this version left in S3; `None` if it cannot be resumed.

        An unfinished upload with other content, metadata or write options is aborted.
        """
        if self._is_upload_ours:
            return await self._store.resumable_parts(*self._target, self._upload)
        await self.clear_away()
        return None

    async def _recover_completed(self) -> str | None:
        """Return the object's ETag if its upload completed just before a crash and was not recorded, else `None`."""
        if not self._is_upload_ours:
            return None
        try:
            version, headers = await self._store.head(*self._target)
        except ObjectGone:
            return None
        if version.size != self._wanted.size or lacks_headers(headers, self._wanted.headers, tags=False):
            return None
        root, outboard = await ObjectHasher(self._store, self._folder, ByteRateLimiter()).run(*self._target, version)
        if root != self._wanted.root:
            outboard.unlink()
            return None
        outboard.replace(self.outboard)
        self._upload = ""
        return version.etag

    # --- fetching -----------------------------------------------------------------------------------------------------

    async def _load_trees(self, arrived: PartialDownload) -> None:
        await self._fetch_outboard(arrived)
        if self._wanted.held_etag is not None:
            await self._earlier.load(self._earlier_outboard)

    async def _fetch_outboard(self, arrived: PartialDownload) -> None:
        size = pairs_bytes(self._wanted.size, CHUNK_LOG)
        if self.outboard.exists() and self.outboard.stat().st_size == size:
            return
        self._transfer.check_path(self._wanted)
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        coming = self.outboard.with_suffix(".coming")
        arrived.own(coming)
        if not coming.exists():
            arrived.tree_spans.clear()
        with coming.open("r+b" if arrived.tree_spans else "wb") as file:
            whole = Piece(self._wanted.root, 0, size, is_outboard=True)
            write = partial(self._write, file)
            self._outboard_from = await self._transfer.from_one_source(whole, write, arrived.tree_spans)
        coming.replace(self.outboard)

    async def _fetched_part(self, arrived: PartialDownload, number: int, span: range) -> Part:
        """Download the object's byte range `span`, upload it to the local S3 as multipart upload part `number`, and
        return that part.
        """
        part = await self._store.upload_part(*self._target, self._upload, number, await self._filled(arrived, span))
        self._has_stored_part = True
        arrived.release(span)
        return part

    async def _filled(self, arrived: PartialDownload, span: range) -> BinaryIO:
        """Download what `arrived` lacks of the part with the byte range `span`, and return the part's temporary file.

        Parts download one at a time. The upload of one part thus overlaps with the download of the next.
        """
        file, verified = arrived.part(span)

        def check_and_keep(start: int, data: Bytes) -> Damage | None:
            damage = self._tree.damage(self._wanted.root, start, data)
            if damage is None:
                self._write(file, start - span.start, data)
            return damage

        async def keep(start: int, data: Bytes) -> Damage | None:
            damage = await in_hashing_thread(check_and_keep, start, data)
            if damage is None:
                verified.append(range(start, start + len(data)))
                arrived.verified_bytes += len(data)
            return damage

        self.done_bytes += sum(map(len, verified))
        missing: list[range] = []
        for gap in gaps(span, sorted(verified, key=lambda one: one.start)):
            missing += await self._earlier.reuse(self._tree, gap, partial(self._reused, keep))
        await self._transfer.each_piece(missing, partial(self._piece, keep), turn=self._downloading)
        file.seek(0)
        return file

    async def _reused(self, keep: _Keep, start: int, data: Bytes) -> bool:
        if await keep(start, data) is not None:
            return False
        self.done_bytes += len(data)
        self._transfer.reused_bytes += len(data)
        return True

    async def _piece(self, keep: _Keep, start: int, reservation: Reservation) -> None:
        for _ in range(WRONG_MAX):
            self._transfer.check_path(self._wanted)
            (data,), twin = await self._transfer.ask([Piece(self._wanted.root, start, reservation.length)], reservation)
            self._has_downloaded = True
            damage = await keep(start, data)
            if damage is None:
                self.done_bytes += reservation.length
                self._transfer.rate.add(time.monotonic(), reservation.length)
                return
            if damage.item == "parent":  # the hash tree itself is corrupt
                self.outboard.unlink(missing_ok=True)
                if self._outboard_from is not None:
                    self._transfer.sources.sent_wrong(self._outboard_from)
                raise NotFetched(f"the hash tree of {self._wanted.key} is corrupt")
            self._transfer.sources.sent_wrong(twin)
        raise NotFetched(f"the content of {self._wanted.key} does not have the hash that its author has signed")

    def _write(self, file: BinaryIO, place: int, data: Bytes) -> None:
        with self._writing:  # unlike pwrite, this writes all or fails, and never to a file that was closed
            if not self._has_ended:  # a cancelled thread must not disturb the next attempt
                file.seek(place)
                file.write(data)


def remove_leftovers(folder: Path, is_queued: Callable[[int], bool]) -> None:
    """Delete the temporary files that a kill has left, except those whose object's row id `is_queued`."""
    with suppress(OSError):  # a download reports what is wrong with the folder
        for path in folder.glob("*-*"):
            row = path.name.partition("-")[0]
            if row.isdecimal() and not is_queued(int(row)):
                path.unlink(missing_ok=True)


async def _run_concurrently(work: Callable[[], Coroutine[Any, Any, None]], count: int) -> None:
    """Run `count` copies of `work` concurrently; the first error cancels the rest and is raised unwrapped."""
    tasks = [asyncio.create_task(work()) for _ in range(count)]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
