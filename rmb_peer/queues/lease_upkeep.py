"""What only the gateway does for workers with leases: it stores their script, and covers its own restarts."""

import asyncio
import logging
import time
from collections.abc import Sequence
from contextlib import suppress

from redis.asyncio import Redis
from redis.exceptions import ResponseError

from rmb_peer.queues import keys
from rmb_peer.queues.janitor import RECONNECT_S, Janitor, announced_leases, extend_heartbeats
from rmb_peer.queues.leases import LeaseList
from rmb_peer.queues.scripts import script_source
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.full import call_despite_full
from rmb_peer.store.library import AWAY

FINISH_S_MAX = 25.0
"""Seconds for which a stopping gateway keeps its embedded Redis up for requests that workers hold.

With 5 s to send and 20 s for Redis to stop, this fits into the 60 s that the units, Compose and the chart allow.
"""

_POLL_S, _READ_S_MAX = 0.2, 3.0
_HELD = script_source("held.lua")
_LOG = get_logger("leases")
_SCRIPT = script_source("worker.lua").encode()


async def publish_script(redis: Redis) -> None:
    """Store the workers' script, unless Redis has it already."""
    if await redis.mget(keys.WORKER_SCRIPT) != [_SCRIPT]:  # unlike GET, it accepts a key of any type
        await call_despite_full(redis.execute_command, "SET", keys.WORKER_SCRIPT, _SCRIPT)


async def await_workers(redis: Redis, *, is_embedded: bool) -> None:
    """Store the workers' script, and give them time to reconnect if Redis has just started."""
    with suppress(ResponseError):  # INFO is denied, or writes are, which the janitor reports
        await publish_script(redis)
        up_s = 0 if is_embedded else (await redis.info("server")).get("uptime_in_seconds", RECONNECT_S)
        await extend_heartbeats(redis, RECONNECT_S - max(up_s, 0))


async def let_workers_finish(redis: Redis) -> None:
    """Wait at most `FINISH_S_MAX` for the requests that live workers hold now. Those taken later do not count."""
    until_s = time.monotonic() + FINISH_S_MAX
    try:
        async with asyncio.timeout(_READ_S_MAX):
            held = await _held(redis, await announced_leases(redis))
        if held:
            event(_LOG, logging.INFO, "waiting for workers to finish", requests=len(held), at_most_s=FINISH_S_MAX)
        while held and time.monotonic() < until_s:
            await asyncio.sleep(_POLL_S)
            async with asyncio.timeout(_READ_S_MAX):
                held &= await _held(redis, [lease for lease, _ in held])
    except AWAY as error:
        event(_LOG, logging.WARNING, "cannot wait for workers", reason=str(error) or "Redis does not respond")
        return
    if held:
        text = "workers have not finished: a request runs again if its worker ends before the gateway is back"
        event(_LOG, logging.WARNING, text, commands=sorted({lease.command for lease, _ in held}))


async def _held(redis: Redis, leases: Sequence[LeaseList]) -> set[tuple[LeaseList, bytes]]:
    """Return the lease lists of live workers that are not empty, each with a digest of its newest entry."""
    names = [name for lease in leases for name in (lease.list_name, keys.ALIVE_PREFIX + lease.worker)]
    digests = await redis.register_script(_HELD)(keys=names) if names else []
    return {(lease, digest) for lease, digest in zip(leases, digests, strict=True) if digest}


class GatewayJanitor(Janitor):
    """The janitor that runs in a gateway."""

    async def sweep(self) -> int:
        """Restore the workers' script if Redis has lost it, and run one pass."""
        await publish_script(self._redis)
        return await super().sweep()
