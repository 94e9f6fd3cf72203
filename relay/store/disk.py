"""The disk of an embedded Redis: its size, and a wait until writes are on it, by syncing the append-only file.

Redis itself offers no such wait: `appendfsync always` slows every message, and WAITAOF waits for the next periodic
sync or, in Valkey 9.1 without a replica, not at all. For any other Redis, its own `appendfsync` decides.
"""

import asyncio
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Any

from redis.exceptions import ResponseError

from relay.store.client import STORE_ERRORS, Store, is_cluster
from rmb_peer.embedded.valkey import STORE_FOLDER
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.runtime.files.disk_sync import sync_file
from rmb_peer.store.url import socket_url

WRITE_S_MAX = 10.0
"""Seconds that Redis may take to write to its file. While the disk is busy, it delays that by up to 2 s."""

_POLL_S = 0.005


async def sync_to_disk(store: Store) -> None:
    """Return when all that an embedded Redis has executed is on disk, or raise one of `STORE_ERRORS`."""
    if (folder := await _embedded_folder(store)) is not None:
        await _until_written(store)
        await asyncio.to_thread(_sync_files, folder / STORE_FOLDER)


async def disk_bytes(store: Store) -> int:
    """Return the size of an embedded Redis's disk; 0 for any other Redis, or if it is unknown."""
    with suppress(OSError, *STORE_ERRORS):
        if (folder := await _embedded_folder(store)) is not None:
            return shutil.disk_usage(folder).total
    return 0


async def _embedded_folder(redis: Any) -> Path | None:
    if is_cluster(redis) or not (socket := redis.connection_pool.connection_kwargs.get("path")):
        return None
    try:
        folder = Path((await redis.config_get("dir")).get("dir", ""))
    except ResponseError:  # the embedded server allows CONFIG
        return None
    return folder if _is_embedded(Path(socket), folder) else None


def _is_embedded(socket: Path, folder: Path) -> bool:
    return os.access(folder / STORE_FOLDER, os.R_OK) and url_in(folder) in map(socket_url, (socket, socket.resolve()))


async def _until_written(redis: Any) -> None:
    """Wait until the present content of Redis's buffer is in the file. Under load, the buffer is rarely empty."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + WRITE_S_MAX
    first = now = await redis.info("persistence")
    while now.get("aof_buffer_length"):
        if now["aof_base_size"] != first["aof_base_size"]:  # a rewrite has changed the sizes
            first = now
        if now["aof_current_size"] >= first["aof_current_size"] + first["aof_buffer_length"]:
            return
        if loop.time() > until_s:
            raise TimeoutError(f"Redis has not written to its file within {WRITE_S_MAX:g} s")
        await asyncio.sleep(_POLL_S)
        now = await redis.info("persistence")


def _sync_files(folder: Path) -> None:
    for file in folder.glob("*.incr.aof"):  # there are two during a rewrite
        with suppress(FileNotFoundError):  # a rewrite has replaced it by a file that Redis has synced
            descriptor = os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            try:
                sync_file(descriptor)
            finally:
                os.close(descriptor)
