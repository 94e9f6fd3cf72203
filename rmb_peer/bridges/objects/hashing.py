"""The tree of hashes over an object in S3, read in pieces of one version.

Large objects are hashed in steps. What is done of them stays in a folder, so that a program that was killed goes on
with the step it was at.
"""

import asyncio
import hashlib
import os
from collections import deque
from collections.abc import AsyncIterator
from pathlib import Path
from typing import BinaryIO

from rmb_peer.bao.core import Encoded, OutboardEncoder
from rmb_peer.bao.core.engines.constants import CV_BYTES
from rmb_peer.bao.files.encoding import PlacedPairs
from rmb_peer.bridges.core.parts import CHUNK_LOG, GROUP_BYTES, pieces
from rmb_peer.bridges.objects.engine import small_engine
from rmb_peer.bridges.objects.pace import Pace
from rmb_peer.bridges.s3.store import ObjectChanged, ObjectGone, S3Store, Version

READ_BYTES = 4 * 1024 * 1024
READ_AHEAD = 2
"""Pieces that are on their way while another one is hashed."""

STEP_BYTES = 256 * 1024 * 1024
"""A complete subtree."""


class Hashing:
    """One version of one object."""

    def __init__(self, store: S3Store, folder: Path, pace: Pace, step_bytes: int = STEP_BYTES) -> None:
        """Keep unfinished work in `folder`."""
        self._store, self._folder, self._pace, self._step_bytes = store, folder, pace, step_bytes
        self.done_bytes = 0

    async def run(self, bucket: str, key: str, version: Version) -> tuple[bytes, Path]:
        """Hash it.

        Returns:
            the root, and a file with the outboard; whoever calls removes it.

        Raises:
            ObjectChanged, ObjectGone: it is not that version any more.
            StoreError: it cannot be read.
        """
        name = hashlib.blake2s("\0".join((bucket, key, version.etag, str(version.size))).encode()).hexdigest()
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        pairs, steps = self._folder / f"{name}.pairs", self._folder / f"{name}.steps"
        done = steps.read_bytes() if steps.exists() and pairs.exists() else b""
        with pairs.open("r+b" if done else "w+b") as file, steps.open("ab" if done else "wb") as log:
            try:
                root = await self._encode(bucket, key, version, file, log, done)
            except (ObjectChanged, ObjectGone):  # nobody will go on with this version
                pairs.unlink()
                steps.unlink()
                raise
        steps.unlink()
        return root, pairs

    async def _encode(
        self, bucket: str, key: str, version: Version, file: BinaryIO, log: BinaryIO, done: bytes
    ) -> bytes:
        def write(offset: int, pairs: bytes) -> None:
            os.pwrite(file.fileno(), pairs, offset)

        sink = PlacedPairs(version.size, CHUNK_LOG, "pre", write)
        tree = OutboardEncoder(CHUNK_LOG, small_engine())
        groups = self._step_bytes // GROUP_BYTES
        whole = max(0, version.size - 1) // self._step_bytes  # steps that more content follows
        for step in range(whole):
            cv = done[step * CV_BYTES : (step + 1) * CV_BYTES]
            if len(cv) < CV_BYTES:
                encoded = await self._step(bucket, key, version, step, sink)
                cv = encoded.root
                os.fsync(file.fileno())
                log.write(cv)
                log.flush()
            for block in tree.add_subtree(cv, groups):
                sink.put(block)
            self.done_bytes = (step + 1) * self._step_bytes
        return (await self._feed(tree, self._read(bucket, key, version, whole), sink, is_root=True)).root

    async def _step(self, bucket: str, key: str, version: Version, step: int, sink: PlacedPairs) -> Encoded:
        part = OutboardEncoder(CHUNK_LOG, small_engine(), first_chunk=step * (self._step_bytes // 1024))
        return await self._feed(part, self._read(bucket, key, version, step), sink, is_root=False)

    async def _feed(
        self, encoder: OutboardEncoder, content: AsyncIterator[bytes], sink: PlacedPairs, *, is_root: bool
    ) -> Encoded:
        def add(data: bytes) -> None:
            for block in encoder.update(data):
                sink.put(block)

        async for data in content:
            await asyncio.to_thread(add, data)
            self.done_bytes += len(data)
            del data  # or it stays while the next ones come
        end = await asyncio.to_thread(encoder.finish, is_root)
        for block in end.blocks:
            sink.put(block)
        return end

    async def _read(self, bucket: str, key: str, version: Version, step: int) -> AsyncIterator[bytes]:
        """The content of one step, with the next pieces on their way."""
        start = step * self._step_bytes
        coming: deque[asyncio.Task[bytes]] = deque()
        try:
            for begin, length in pieces(start, min(start + self._step_bytes, version.size), READ_BYTES):
                await self._pace.take(length)
                coming.append(asyncio.create_task(self._store.read(bucket, key, version.etag, begin, length)))
                if len(coming) > READ_AHEAD:
                    yield await coming.popleft()
            while coming:
                yield await coming.popleft()
        finally:
            for task in coming:
                task.cancel()
            await asyncio.gather(*coming, return_exceptions=True)
