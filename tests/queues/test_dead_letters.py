"""Dead letters go when they are old, or when there are too many bytes of them."""

import asyncio
import os
import time
from pathlib import Path
from typing import Any

from rmb_peer.queues import keys
from rmb_peer.queues.base import DeadLetter
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.dead.dead_letters import DeadLetterLimits
from tests.support.queue_parts import new_queues
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S

DAY_MS = 24 * 3600 * 1000


async def test_old_ones_and_too_many_bytes_go(tmp_path: Path) -> None:
    """What is older than the limit goes even if none is added; of the others the newest stay, whatever their sizes."""
    async with valkey(tmp_path) as (server, client):
        redis: Any = client
        now_ms = int(time.time() * 1000)
        for age_days in (9, 8, 2):
            await redis.xadd(keys.DEAD, {"kind": "request", "raw": age_days}, id=f"{now_ms - age_days * DAY_MS}-0")
        limits = DeadLetterLimits(bytes_max=100_000, age_s_max=7 * 24 * 3600)
        queues = new_queues(await connect(server.url), random_bytes=os.urandom, dead_letter_limits=limits)
        trimming = asyncio.create_task(queues.dead_letters.run())
        async with asyncio.timeout(PATIENCE_S):
            while await redis.xlen(keys.DEAD) > 1:
                await asyncio.sleep(0.01)  # polls a real store
        for number in range(60):
            await queues.bury(
                [DeadLetter("received", b"%02d" % number + os.urandom(9000 if number > 40 else 10), "why")]
            )
        async with asyncio.timeout(PATIENCE_S):
            while (await redis.memory_usage(keys.DEAD, samples=0)) > limits.bytes_max:
                await asyncio.sleep(0.01)
        kept = [fields[b"raw"][:2] for _, fields in await redis.xrange(keys.DEAD)]
        assert 5 <= len(kept) <= 11 and kept[-1] == b"59"
        trimming.cancel()
        await asyncio.wait({trimming})
        await queues.close()


async def test_without_limits_all_stay(tmp_path: Path) -> None:
    """0 means no limit, as before there were any."""
    async with valkey(tmp_path) as (server, client):
        redis: Any = client
        await redis.xadd(keys.DEAD, {"kind": "request", "raw": os.urandom(100_000)}, id="1-0")
        queues = new_queues(
            await connect(server.url), random_bytes=os.urandom, dead_letter_limits=DeadLetterLimits(0, 0)
        )
        await queues.bury([DeadLetter("received", b"x", "why")])
        await queues.dead_letters.trim()
        assert await redis.xlen(keys.DEAD) == 2
        await queues.close()


async def test_age_is_no_limit_by_default(tmp_path: Path) -> None:
    """A letter from 1970 is old on any date."""
    async with valkey(tmp_path) as (server, client):
        redis: Any = client
        await redis.xadd(keys.DEAD, {"kind": "request", "raw": "old"}, id="1-0")
        queues = new_queues(await connect(server.url), random_bytes=os.urandom)
        await queues.dead_letters.trim()
        assert await redis.xlen(keys.DEAD) == 1
        await queues.close()
