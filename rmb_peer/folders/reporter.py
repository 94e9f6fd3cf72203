"""Keeps a folder's report in the site's Redis while its program runs."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

from rmb_peer.queues.keys import FOLDERS
from rmb_peer.queues.records.folder_reports import FRESH_S, FolderReport
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store import exceptions
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis

LOOK_S = 1.0
_LAST_WORD_S = 2.0


@asynccontextmanager
async def reporting(redis_url: str, label: str, report: Callable[[], FolderReport]) -> AsyncIterator[None]:
    """Write the report when it changes, and often enough to stay fresh. Delete it at the end."""
    redis, field = StoreClient(StoreAddress.of(open_redis(redis_url))), label.encode(errors="replace")

    async def keep_writing() -> None:
        written, written_s = None, -math.inf
        while True:
            if (latest := report()) != written or time.monotonic() > written_s + FRESH_S / 3:
                with exceptions.suppress_away():
                    now_s, _ = await redis.call(("TIME",))
                    await redis.call(("HSET", FOLDERS, field, latest.encode(int(now_s))))
                    await redis.call(("EXPIRE", FOLDERS, FRESH_S))
                    written, written_s = latest, time.monotonic()
            await asyncio.sleep(LOOK_S)

    task = asyncio.create_task(keep_writing())
    try:
        yield
    finally:
        await end_tasks([task])
        with exceptions.suppress_away(), suppress(TimeoutError):
            await asyncio.wait_for(redis.call(("HDEL", FOLDERS, field)), _LAST_WORD_S)
        await redis.close()
