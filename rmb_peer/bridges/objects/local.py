"""Read access to a subscription's objects in the local bucket, and verification of their content."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.core.parts import GROUP_BYTES, PUT_BYTES_MAX, SMALL_BYTES
from rmb_peer.bridges.core.sidecars import outboard_key
from rmb_peer.bridges.objects.hashing import ObjectHasher
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter
from rmb_peer.bridges.s3.headers import Headers
from rmb_peer.bridges.s3.store import ObjectGone, S3Store, Version


class LocalObjects:
    """Reader of the local S3 bucket into which a subscription replicates objects.

    Its methods take object keys as the publisher names them, and prepend the subscription's local key prefix.
    """

    def __init__(
        self, store: S3Store, wanted: BucketSubscription, directory: Path, pace: ByteRateLimiter | None = None
    ) -> None:
        """Set up a reader for the local S3 bucket into which the subscription `wanted` replicates objects.

        Hashing an object writes temporary files to `directory`; `pace` limits the bytes read per second.
        """
        self.store = store
        self.wanted = wanted
        self._directory = directory
        self._pace = pace or ByteRateLimiter()
        self._one_large = asyncio.Lock()  # hashing a large object takes about 20 MiB
        self._running: set[ObjectHasher] = set()
        self._hashed_bytes = 0

    @property
    def hashed_bytes(self) -> int:
        """The total bytes read from the local bucket to verify hashes."""
        return self._hashed_bytes + sum(one.done_bytes for one in self._running)

    async def head(self, key: str, *, tags: bool = False) -> tuple[Version, Headers] | None:
        """Return a local S3 object's version and metadata, or `None` if it does not exist.

        With `tags`, also read its S3 tags.
        """
        try:
            return await self.store.head(self.wanted.local, self.wanted.prefix + key, tags=tags)
        except ObjectGone:
            return None

    async def has_content(self, key: str, version: Version, root: bytes, size: int, *, store_tree: bool) -> bool:
        """Hash this version of a local S3 object, and return whether its BLAKE3 hash is `root` and its size is `size`.

        If it does and `store_tree` is set, also write its hash tree to the bucket.

        Raises:
            StoreError, OSError: the object cannot be read or hashed.
        """
        if version.size != size:
            return False
        bucket = self.wanted.local
        key = self.wanted.prefix + key
        hashing = ObjectHasher(self.store, self._directory, self._pace)
        async with AsyncExitStack() as stack:
            if size > SMALL_BYTES:
                await stack.enter_async_context(self._one_large)
            self._running.add(hashing)
            stack.callback(self._running.discard, hashing)
            found, tree = await hashing.run(bucket, key, version)
            stack.callback(tree.unlink, missing_ok=True)
            self._hashed_bytes += size
            needs_tree = store_tree and size > GROUP_BYTES and self.wanted.wants_sidecars(size)
            if found == root and needs_tree and tree.stat().st_size <= PUT_BYTES_MAX:
                await self.store.put(bucket, outboard_key(key), stack.enter_context(tree.open("rb")))
        return found == root
