"""The record of the commands for which `serve` has recently killed a program's children."""

from rmb_peer.queues.keys import ALIVE_PREFIX
from rmb_peer.store.full import Call

KEY = ALIVE_PREFIX + "serve:killed-children"
"""Expiring sorted set. The commands, scored by Redis's Unix time of the last kill.

Every worker's ACL covers its prefix, and no worker's name has a colon.
"""

KEPT_S = 24 * 3600
"""Seconds for which a kill is reported, so that one in a nightly job is seen."""

LISTED_MAX = 10


async def record(call: Call, command: str) -> None:
    """Record a kill."""
    now_s, _ = await call("TIME")
    await call("ZADD", KEY, now_s, command)
    await call("EXPIRE", KEY, KEPT_S)


async def forget(call: Call, command: str) -> None:
    """Remove a command from the record."""
    await call("ZREM", KEY, command)


async def recent(call: Call) -> list[str]:
    """Return the commands with the latest kills."""
    if not await call("EXISTS", KEY):
        return []
    now_s, _ = await call("TIME")
    names = await call("ZREVRANGEBYSCORE", KEY, "+inf", int(now_s) - KEPT_S, "LIMIT", 0, LISTED_MAX)
    return sorted(name[:256].decode(errors="replace") for name in names)
