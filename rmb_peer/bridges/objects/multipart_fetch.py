"""Brings one large object here: its tree of hashes first, then pieces in any order, each checked before it is used.

Parts are uploaded as they are complete; the object appears when it is whole. After a kill the store says which parts it
has, and the rest is fetched. An object of one part is stored at once.
"""

import asyncio
import os
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, BinaryIO

from rmb_peer.bao.core import Check, Damage, OutboardStore, Subtree
from rmb_peer.bao.core.check import children
from rmb_peer.bao.core.engines import Bytes
from rmb_peer.bao.core.geometry import pairs_bytes
from rmb_peer.bridges.core.object_requests import Piece
from rmb_peer.bridges.core.parts import CHUNK_LOG, GROUP_BYTES, part_bytes, piece_bytes, pieces
from rmb_peer.bridges.objects.engine import small_engine
from rmb_peer.bridges.objects.hashing import Hashing
from rmb_peer.bridges.objects.rate_limit import Pace, Rate
from rmb_peer.bridges.objects.sources import DIRECT_BYTES, RELAYED_BYTES, NotFetched, Sources
from rmb_peer.bridges.objects.subscribed import SubscribedBucket, Wanted
from rmb_peer.bridges.s3.store import ObjectGone, Part, S3Store

PARTS_UNDER_WAY = 3
PIECES_UNDER_WAY = 3
WRONG_MAX = 5
"""How often one piece may come wrong before the object is left for later."""


class Superseded(Exception):
    """Another version is wanted by now."""


@dataclass
class TransferContext:
    """What the objects of one subscription share on their way.

    Attributes:
        sources: who is asked.
        relay_bytes: larger objects need a direct link.
        pace, rate: how fast contents may come, and do.
        slots: for pieces, which are in memory.
    """

    sources: Sources
    relay_bytes: int
    pace: Pace
    rate: Rate
    slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(PIECES_UNDER_WAY))

    def piece_bytes(self, wanted: Wanted, start: int) -> int:
        """How much to ask for now.

        Raises:
            NotFetched: nothing, without a direct link.
        """
        if self.sources.has_direct:
            return piece_bytes(start, self.rate.per_s(time.monotonic()), RELAYED_BYTES, DIRECT_BYTES)
        if wanted.size > self.relay_bytes:
            raise NotFetched(f"{wanted.key} is too large for relays ({wanted.size} bytes): it waits for a direct link")
        return RELAYED_BYTES

    async def ask(self, piece: Piece) -> tuple[bytes | memoryview, int]:
        """A piece, and who sent it."""
        await self.pace.take(piece.length)
        (data,), twin = await self.sources.pieces([piece])
        return data, twin


class LargeFetch:
    """One object.

    Attributes:
        outboard: the file with its tree of hashes.
        done_bytes: of the content that are here.
    """

    def __init__(
        self,
        store: S3Store,
        target: tuple[str, str],
        wanted: Wanted,
        notes: SubscribedBucket,
        line: TransferContext,
        folder: Path,
    ) -> None:
        """Bring `wanted` to `target`, a bucket and a key; keep what belongs to it in `folder`."""
        self._store, self._target, self._wanted, self._notes = store, target, wanted, notes
        self._line, self._folder = line, folder
        self.outboard = folder / f"{wanted.id}-{wanted.root.hex()}.pairs"
        self._outboard_from: set[int] = set()
        self._writing = threading.Lock()
        self._asking = asyncio.Lock()
        root, _, upload = (wanted.upload or "").partition(" ")
        self._upload, self._is_upload_ours = upload, root == wanted.root.hex()
        self.done_bytes = 0

    async def run(self) -> str:
        """Bring it here.

        Returns:
            the ETag of the object.

        Raises:
            NotFetched: nobody has it now.
            Superseded: the author has changed it.
            StoreError, OSError: it cannot be stored.
        """
        size = self._wanted.size
        if size <= part_bytes(size):
            try:
                await self._fetch_outboard()
                with TemporaryFile(dir=self._folder) as file:
                    await self._fill(file, range(size))
                    return await self._store.put(*self._target, file, self._wanted.headers)
            except BaseException:
                self.outboard.unlink(missing_ok=True)  # no note leads to it
                raise
        done = await self._begun()
        if done is None and (etag := await self._finished_before()) is not None:
            return etag
        await self._fetch_outboard()
        with ExitStack() as stack:
            files: list[BinaryIO] = [
                stack.enter_context(TemporaryFile(dir=self._folder)) for _ in range(PARTS_UNDER_WAY)
            ]
            return await self._in_parts(done, partial(self._fetched_part, files))

    async def copy(self, source: tuple[str, str], etag: str) -> str:
        """Make it of a version of another object here, part by part; the answer is its ETag.

        Raises:
            ObjectChanged, ObjectGone: that version is not there any more.
            Superseded, StoreError: as `run`.
        """

        async def copied_part(number: int, span: range) -> Part:
            part = await self._store.copy_part(*self._target, self._upload, number, source, etag, span)
            self.done_bytes += part.size
            return part

        return await self._in_parts(await self._begun(), copied_part)

    async def clear_away(self) -> None:
        """Throw away what was begun under this key, of whatever version."""
        if self._upload:
            await self._store.abort(*self._target, self._upload)
            for path in self._folder.glob(f"{self._wanted.id}-*"):
                path.unlink()
            await asyncio.to_thread(self._notes.uploads, self._wanted, None)
            self._upload = ""

    async def _in_parts(self, done: list[Part] | None, make: Callable[[int, range], Awaitable[Part]]) -> str:
        wanted = self._wanted
        if done is None:
            await self._store.abort_uploads(*self._target)  # begun, and never noted
            self._upload, self._is_upload_ours = await self._store.begin_upload(*self._target, wanted.headers), True
            await asyncio.to_thread(self._notes.uploads, wanted, f"{wanted.root.hex()} {self._upload}")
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

        await _side_by_side(work, PARTS_UNDER_WAY)
        etag = await self._store.complete(*self._target, self._upload, list(have.values()))
        self._upload = ""
        return etag

    # --- what an earlier life has left --------------------------------------------------------------------------------

    async def _begun(self) -> list[Part] | None:
        """The parts of the upload that was begun for this version, if there is one."""
        if self._is_upload_ours:
            return await self._store.resumable_parts(*self._target, self._upload)
        await self.clear_away()
        return None

    async def _finished_before(self) -> str | None:
        """The ETag of the object, if it was completed, and the program killed before it could note that."""
        if not self._is_upload_ours:
            return None
        try:
            version, _ = await self._store.head(*self._target)
        except ObjectGone:
            return None
        if version.size != self._wanted.size:
            return None
        root, outboard = await Hashing(self._store, self._folder, Pace()).run(*self._target, version)
        if root != self._wanted.root:
            outboard.unlink()
            return None
        outboard.replace(self.outboard)
        self._upload = ""
        return version.etag

    # --- fetching -----------------------------------------------------------------------------------------------------

    async def _fetch_outboard(self) -> None:
        size = pairs_bytes(self._wanted.size, CHUNK_LOG)
        if self.outboard.exists() and self.outboard.stat().st_size == size:
            return
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        coming = self.outboard.with_suffix(".coming")
        try:
            with coming.open("wb") as file:
                for start, length in pieces(0, size, self._line.piece_bytes(self._wanted, 0)):
                    data, twin = await self._line.ask(Piece(self._wanted.root, start, length, is_outboard=True))
                    self._outboard_from.add(twin)
                    file.write(data)
            coming.replace(self.outboard)
        finally:
            coming.unlink(missing_ok=True)

    async def _fetched_part(self, free_files: list[BinaryIO], number: int, span: range) -> Part:
        """A part is never in our memory. Its file is used again: new pages cost more than writing to them."""
        file = free_files.pop()
        file.truncate(len(span))
        await self._fill(file, span)
        part = await self._store.upload_part(*self._target, self._upload, number, file)
        free_files.append(file)
        return part

    async def _fill(self, file: BinaryIO, span: range) -> None:
        """Fetch these bytes into a file. Parts take turns, so that one is uploaded while the next one comes."""
        slots, start = self._line.slots, span.start
        try:
            async with asyncio.TaskGroup() as tasks, self._asking:
                while start < span.stop:
                    length = min(self._line.piece_bytes(self._wanted, start), span.stop - start)
                    await slots.acquire()
                    piece = tasks.create_task(self._piece(start, length, file, start - span.start))
                    piece.add_done_callback(lambda _: slots.release())
                    start += length
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        file.seek(0)

    async def _piece(self, start: int, length: int, file: BinaryIO, place: int) -> None:
        def check_and_keep(data: Bytes) -> Damage | None:
            damage = self._damage(start, data)
            if damage is None:
                with self._writing:  # unlike pwrite, this writes all or fails, and never to a file that was closed
                    file.seek(place)
                    file.write(data)
            return damage

        for _ in range(WRONG_MAX):
            data, twin = await self._line.ask(Piece(self._wanted.root, start, length))
            damage = await asyncio.to_thread(check_and_keep, data)
            if damage is None:
                self.done_bytes += length
                self._line.rate.add(time.monotonic(), length)
                return
            if damage.item == "parent":  # the tree of hashes itself is wrong
                self.outboard.unlink(missing_ok=True)
                for sender in self._outboard_from:
                    self._line.sources.sent_wrong(sender)
                raise NotFetched(f"the tree of hashes of {self._wanted.key} is wrong")
            self._line.sources.sent_wrong(twin)
        raise NotFetched(f"the content of {self._wanted.key} does not have the hash that its author has signed")

    def _damage(self, start: int, data: Bytes) -> Damage | None:
        with self.outboard.open("rb") as pairs:
            content = partial(_part_of, memoryview(data), start)
            store = OutboardStore(
                content, lambda offset, length: os.pread(pairs.fileno(), length, offset), self._wanted.size, CHUNK_LOG
            )
            groups = range(start // GROUP_BYTES, -(-(start + len(data)) // GROUP_BYTES))
            return next(iter(damages(Check(store, self._wanted.root, small_engine()), groups)), None)


async def _side_by_side(work: Callable[[], Coroutine[Any, Any, None]], count: int) -> None:
    """Run it several times at once; the first error ends all, and is raised as it is."""
    tasks = [asyncio.create_task(work()) for _ in range(count)]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _part_of(data: memoryview, start: int, offset: int, length: int) -> Bytes:
    return data[offset - start : offset - start + length]


def damages(check: Check, groups: range) -> Iterable[Damage]:
    """What is wrong in some groups of a content, or on the way to them."""
    waiting: list[Subtree] = [check.whole]
    while waiting:
        subtree = waiting.pop()
        if subtree.end <= groups.start or subtree.first >= groups.stop:
            continue
        is_inside = groups.start <= subtree.first and subtree.end <= groups.stop
        if is_inside and subtree.end - subtree.first <= check.batch_groups:
            yield from (finding.damage for finding in check.run(subtree) if finding.damage is not None)
            continue
        pair = check.right_pair(subtree)
        if isinstance(pair, Damage):
            yield pair
        else:
            waiting += children(subtree, pair)
