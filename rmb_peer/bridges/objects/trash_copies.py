"""Copies of objects of any size, into a trash and out of it.

The server makes them. If it rejects that, the bytes pass through this process.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from rmb_peer.bridges.core.parts import COPY_BYTES_MAX, PART_BYTES, part_bytes, pieces
from rmb_peer.bridges.s3 import trash_keys
from rmb_peer.bridges.s3.headers import Headers
from rmb_peer.bridges.s3.store import CopyRejected, ObjectChanged, ObjectGone, Part, S3Store, StoreError, Version


async def copy_to_trash(
    store: S3Store, source: tuple[str, str], entry: tuple[str, str], version: Version, headers: Headers,
    copied: Callable[[int], None],
) -> None:  # fmt: skip
    """Copy an object to the trash `entry`, with a key file if it needs one. Raise unless it has the object's size."""
    if key_file := trash_keys.key_file(entry[1]):
        await store.put(entry[0], key_file, source[1].encode())
    await copy_object(store, source, entry, version, headers, copied, is_exact=True)
    if (size := (await store.head(*entry))[0].size) != version.size:
        await delete_entry(store, *entry)
        raise StoreError(f"the S3 server has stored {size} of {version.size} bytes")


async def delete_entry(store: S3Store, bucket: str, entry: str) -> None:
    """Delete an entry of a trash, and its key file."""
    await store.delete(bucket, entry)
    if key_file := trash_keys.key_file(entry):
        await store.delete(bucket, key_file)


async def copy_object(
    store: S3Store, source: tuple[str, str], target: tuple[str, str], version: Version, headers: Headers,
    copied: Callable[[int], None], *, is_exact: bool = False,
) -> None:  # fmt: skip
    """Copy this `version` of `source` to `target`, each a bucket and a key. `copied` gets the bytes of each step.

    `is_exact` says that `headers` are those of `source`, so the server may copy them by itself.
    """
    if not version.size and "/" in (source[1][-1], target[1][-1]):  # some servers cannot copy a folder marker
        await store.put(*target, b"", headers)
        return
    if version.size > COPY_BYTES_MAX:
        await _copy_in_parts(store, source, target, version, headers, copied, by_server=True)
        return
    try:
        await store.copy(*target, source, version.etag, None if is_exact else headers, keeps_tags=True)
    except (CopyRejected, ObjectGone) as error:  # Garage does not find a source whose key begins with a slash
        if error.is_full:
            raise
        if version.size > PART_BYTES:
            await _copy_in_parts(store, source, target, version, headers, copied, by_server=False)
            return
        async with store.buffers:
            found, _, content = await store.read_whole(*source, version.size)
            if (found.etag, found.size) != (version.etag, version.size):
                raise ObjectChanged(f"{'/'.join(source)} has changed") from None
            await store.put(*target, content, headers)
    copied(version.size)


async def _copy_in_parts(
    store: S3Store, source: tuple[str, str], target: tuple[str, str], version: Version, headers: Headers,
    copied: Callable[[int], None], *, by_server: bool,
) -> None:  # fmt: skip
    upload = await store.begin_upload(*target, headers)

    async def copy_part(number: int, start: int, size: int) -> Part:
        nonlocal by_server
        if by_server:
            with suppress(CopyRejected):
                return await store.copy_part(*target, upload, number, source, version.etag, range(start, start + size))
            by_server = False
        async with store.buffers:
            content = await store.read(*source, version.etag, start, size)
            return await store.upload_part(*target, upload, number, content)

    parts = []
    try:
        for number, (start, size) in enumerate(pieces(0, version.size, part_bytes(version.size)), 1):
            parts.append(await copy_part(number, start, size))
            copied(size)
        await store.complete(*target, upload, parts)
    except (StoreError, asyncio.CancelledError):
        with suppress(StoreError):  # the next attempt tries again
            await store.abort(*target, upload)
        raise
