"""Writes the reports of `serve` for the gateway's status."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from rmb_peer.store.full import Call
from rmb_peer.store.library import AWAY, open_redis

PAUSE_S = 10.0
"""Seconds between two writes of a report, and the time limit for one."""


async def write_report(redis_url: str, change: Callable[[Call, str], Awaitable[None]], command: str) -> None:
    """Record or withdraw a command's report. Retry while Redis is unreachable."""
    while True:
        with suppress(*AWAY):  # the heartbeat reports failures of Redis
            async with asyncio.timeout(PAUSE_S), open_redis(redis_url) as redis:
                await change(redis.execute_command, command)
                return
        await asyncio.sleep(PAUSE_S)
