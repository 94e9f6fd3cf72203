"""Server-side copies of objects of any size, into a bucket's trash and out of it."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from rmb_peer.bridges.core.parts import COPY_BYTES_MAX, part_bytes, pieces
from rmb_peer.bridges.s3 import trash_keys
from rmb_peer.bridges.s3.store import Headers, S3Store, StoreError, Version


async def copy_to_trash(
    store: S3Store, source: tuple[str, str], entry: str, version: Version, headers: Headers,
    copied: Callable[[int], None],
) -> None:  # fmt: skip
    """Copy an object to the trash entry `entry` in its bucket, with a key file if the entry needs one."""
    bucket, key = source
    if key_file := trash_keys.key_file(entry):
        await store.put(bucket, key_file, key.encode())
    await copy_object(store, source, (bucket, entry), version, headers, copied)


async def copy_object(
    store: S3Store, source: tuple[str, str], target: tuple[str, str], version: Version, headers: Headers,
    copied: Callable[[int], None],
) -> None:  # fmt: skip
    """Copy this `version` of `source` to `target`, each a bucket and a key. `copied` gets the bytes of each step."""
    if not version.size:  # some servers cannot copy a folder marker
        await store.put(*target, b"", headers)
        return
    if version.size <= COPY_BYTES_MAX:
        await store.copy(*target, source, version.etag, headers)
        copied(version.size)
        return
    upload = await store.begin_upload(*target, headers)
    parts = []
    try:
        for number, (start, size) in enumerate(pieces(0, version.size, part_bytes(version.size)), 1):
            parts.append(
                await store.copy_part(*target, upload, number, source, version.etag, range(start, start + size))
            )
            copied(size)
        await store.complete(*target, upload, parts)
    except (StoreError, asyncio.CancelledError):
        with suppress(StoreError):  # the next attempt tries again
            await store.abort(*target, upload)
        raise
