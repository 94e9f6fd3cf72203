"""Computation of an S3 object's BLAKE3 hash tree (outboard), reading one version in byte ranges.

Large objects are hashed in steps that are checkpointed on disk, so hashing resumes at the current step after a crash.
"""

import asyncio
import hashlib
import os
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from itertools import islice
from pathlib import Path
from typing import BinaryIO

from rmb_peer.bao.core import Encoded, OutboardEncoder, PairBlock
from rmb_peer.bao.core.constants import CV_BYTES
from rmb_peer.bao.core.hashing import subtree_levels
from rmb_peer.bao.files.encoding import PlacedPairs
from rmb_peer.bridges.core.parts import CHUNK_LOG, GROUP_BYTES, pieces
from rmb_peer.bridges.objects.hashing_threads import in_hashing_thread
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter
from rmb_peer.bridges.s3.read_ahead import ReadAhead
from rmb_peer.bridges.s3.store import ObjectArchived, ObjectChanged, ObjectGone, S3Store, Version
from rmb_peer.runtime.files.disk_sync import sync_file
from rmb_peer.runtime.files.output_files import make_directory

UNDER_WAY = 2
"""Number of byte ranges of an object, 4 MiB each, that are read or hashed concurrently."""

STEP_BYTES = 256 * 1024 * 1024
"""Number of bytes of an object that are hashed before progress is saved to disk.

Each block of this size is a complete subtree of the hash tree.
"""


class ObjectHasher:
    """Resumable hashing job for one version of one S3 object."""

    def __init__(
        self,
        store: S3Store,
        folder: Path,
        pace: ByteRateLimiter,
        step_bytes: int = STEP_BYTES,
        watch: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        """Set up the hashing of an object in `store`, which is read at the rate that `pace` allows.

        Progress is saved in `folder` after every `step_bytes`. Each S3 read runs inside the context manager that
        `watch` returns, so that the caller can detect a stalled read.
        """
        self._watch = watch
        self._store = store
        self._folder = folder
        self._pace = pace
        self._step_bytes = step_bytes
        self.done_bytes = 0

    async def run(self, bucket: str, key: str, version: Version) -> tuple[bytes, Path]:
        """Compute the BLAKE3 hash of one version of an S3 object, and its outboard (the hash tree without the data).

        Returns:
            The root hash, and a file with the outboard, which the caller must delete.

        Raises:
            ObjectChanged, ObjectGone: the object is no longer that version.
            StoreError: the object cannot be read.
        """
        name = hashlib.blake2s("\0".join((bucket, key, version.etag, str(version.size))).encode()).hexdigest()
        make_directory(self._folder)
        pairs = self._folder / f"{name}.pairs"
        steps = self._folder / f"{name}.steps"
        done = steps.read_bytes() if steps.exists() and pairs.exists() else b""
        with pairs.open("r+b" if done else "w+b") as file, steps.open("ab" if done else "wb") as log:
            try:
                root = await self._encode(bucket, key, version, file, log, done)
            except (ObjectArchived, ObjectChanged, ObjectGone):  # this version will not be resumed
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
        tree = OutboardEncoder(CHUNK_LOG)
        groups = self._step_bytes // GROUP_BYTES
        whole = max(0, version.size - 1) // self._step_bytes  # all steps except the last
        for step in range(whole):
            cv = done[step * CV_BYTES : (step + 1) * CV_BYTES]
            if len(cv) < CV_BYTES:
                part = OutboardEncoder(CHUNK_LOG, first_chunk=step * (self._step_bytes // 1024))
                cv = (await self._step(bucket, key, version, step, part, sink)).root
                sync_file(file.fileno())
                log.write(cv)
                log.flush()
            for block in await in_hashing_thread(list[PairBlock], tree.add_subtree(cv, groups)):
                sink.put(block)
            self.done_bytes = (step + 1) * self._step_bytes
        return (await self._step(bucket, key, version, whole, tree, sink)).root

    async def _step(
        self, bucket: str, key: str, version: Version, step: int, encoder: OutboardEncoder, sink: PlacedPairs
    ) -> Encoded:
        """Hash the `step`-th fixed-size section of the object, and return the encoder's result for that subtree.

        A section is the amount of data between two on-disk checkpoints, from which hashing can resume.
        """
        start = step * self._step_bytes
        end = min((step + 1) * self._step_bytes, version.size)
        *batches, last = list(pieces(start, end, encoder.batch_bytes)) or [(0, 0)]
        ahead = ReadAhead(self._store)

        async def read(begin: int, length: int) -> bytes:
            await self._pace.take(length)
            with self._watch():
                return await ahead.read(bucket, key, version.etag, begin, length, version.size)

        async def levels(begin: int, length: int) -> bytes:
            return await in_hashing_thread(subtree_levels, await read(begin, length), begin // 1024, CHUNK_LOG)

        def finish(data: bytes) -> tuple[list[PairBlock], Encoded]:
            return list(encoder.update(data)), encoder.finish(end == version.size)

        tasks = (asyncio.create_task(levels(*batch)) for batch in batches)
        in_flight = deque(islice(tasks, UNDER_WAY))
        try:
            while in_flight:
                for block in encoder.add_batch(await in_flight.popleft()):
                    sink.put(block)
                in_flight += islice(tasks, 1)
                self.done_bytes += encoder.batch_bytes
            blocks, encoded = await in_hashing_thread(finish, await read(*last))
        finally:
            for task in in_flight:
                task.cancel()
            ahead.close()
            await asyncio.gather(*in_flight, return_exceptions=True)
        for block in (*blocks, *encoded.blocks):
            sink.put(block)
        self.done_bytes = end
        return encoded
