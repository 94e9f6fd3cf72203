"""Finds the sites of which two gateways run, and take the connection from each other in turn."""

import logging
from typing import Any

import orjson

from relay.store.answers import answer_of
from relay.store.keys import TAKEOVERS
from rmb_peer.runtime.logs import event, get_logger

REPEATS = 3
WITHIN_S = 3600
"""A site is flagged after `REPEATS` takeovers within this many seconds. A standby that takes over causes fewer."""

QUIET_S = 1200
"""Seconds without a takeover that end the flag. A displaced gateway returns within 15 minutes."""

ADVICE = "stop one of them, and let it join with an invitation of its own"

_LOG = get_logger("relay.network")


async def note_takeover(redis: Any, twin: int, address: str, now_s: float) -> None:
    """Record that a running gateway at `address` was displaced, and log it when that flags the site."""
    before = orjson.loads(await answer_of(redis.hget(TAKEOVERS, twin)) or b"[]")
    latest = [*before, (int(now_s), address)][-REPEATS:]
    await answer_of(redis.hset(TAKEOVERS, twin, orjson.dumps(latest)))
    await answer_of(redis.expire(TAKEOVERS, WITHIN_S))
    if (addresses := _addresses(latest, now_s)) and not _addresses(before, now_s):
        event(_LOG, logging.WARNING, f"two gateways take turns as one site: {ADVICE}", twin=twin, addresses=addresses)


async def read_clones(redis: Any, now_s: float) -> dict[int, list[str]]:
    """Return the IP addresses of the gateways of each flagged site."""
    stored = await answer_of(redis.hgetall(TAKEOVERS))
    return {int(twin): found for twin, value in stored.items() if (found := _addresses(orjson.loads(value), now_s))}


def _addresses(latest: list[tuple[int, str]], now_s: float) -> list[str]:
    is_flagged = len(latest) == REPEATS and now_s - latest[0][0] < WITHIN_S and now_s - latest[-1][0] < QUIET_S
    return sorted({address for _, address in latest}) if is_flagged else []
