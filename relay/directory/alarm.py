"""The alarm that someone else signs entries. It is kept with the arrival notes, so a new signing key ends it."""

import time
from typing import Any, NamedTuple

from relay.store import keys
from relay.store.answers import answer_of

_NOTICED_MS = 30_000
"""Milliseconds for which lost entries may return before a relay has noticed and repaired the loss."""

# KEYS: the arrival notes. ARGV: the count that the operator has seen.
_CLEAR_IF_SEEN = """
if (redis.call("HGET", KEYS[1], "alarms") or "0") ~= ARGV[1] then return 0 end
return redis.call("HDEL", KEYS[1], "alarm")
"""


class Alarm(NamedTuple):
    """When the alarm was raised, and when this relay last lost entries, in Unix milliseconds; 0 for never.

    `raised_count` rises with each new cause for the alarm, also while it is raised.
    """

    raised_ms: int
    lost_ms: int
    raised_count: int


async def read_alarm(redis: Any) -> Alarm:
    """Return the stored state. Like the other functions, this may raise `RegistryUnavailable`."""
    stored = await answer_of(redis.hmget(keys.ARRIVALS, ["alarm", "lost", "alarms"]))
    return Alarm(*(int(one or 0) for one in stored))


async def raise_alarm(redis: Any) -> None:
    """Count a cause for the alarm, and raise it unless it is raised."""
    await answer_of(redis.hincrby(keys.ARRIVALS, "alarms", 1))
    await answer_of(redis.hsetnx(keys.ARRIVALS, "alarm", int(time.time() * 1000)))


async def clear_alarm(redis: Any, seen: int | None = None) -> bool:
    """End the alarm, and return whether that has happened. With `seen`, only if that is its `raised_count`."""
    if seen is not None:
        return bool(await answer_of(redis.eval(_CLEAR_IF_SEEN, 1, keys.ARRIVALS, seen)))
    return bool(await answer_of(redis.hdel(keys.ARRIVALS, "alarm")))


async def note_loss(redis: Any) -> None:
    """Store that this relay may lack entries which it has written until now."""
    await answer_of(redis.hset(keys.ARRIVALS, "lost", now_ms := int(time.time() * 1000)))
    if (await read_alarm(redis)).raised_ms > now_ms - _NOTICED_MS:
        await clear_alarm(redis)
