"""Whether a site's Redis keeps its data in a crash, and whether durable messages depend on that."""

from typing import Any

from redis.exceptions import ResponseError

from rmb_peer.durable import keys as durable_keys
from rmb_peer.queues import keys
from rmb_peer.store.facts import Safety, ServerFacts
from rmb_peer.store.replica_setting import REPLICAS_FIELD

IN_USE_S = 7 * 24 * 3600
"""Seconds for which durable messages count as in use after a site has exchanged one."""


def read_persistence(redis: Any) -> dict[str, bool | None]:
    """Return `append_only` (`None` if Redis does not say), `replicated`, `stated_durable` and `durable_at_risk`.

    Required replicas count as persistence, because some managed services offer nothing else.
    """
    try:
        persistence = ServerFacts(redis.info("persistence")).persistence
    except ResponseError:
        persistence = Safety.UNKNOWN
    replicated = bool(redis.hexists(keys.STATUS, REPLICAS_FIELD))
    is_stated = redis.hget(keys.STATUS, keys.DURABLE_FIELD) == b"1"
    is_protected = replicated or is_stated
    return {
        "append_only": None if persistence is Safety.UNKNOWN else persistence is Safety.SAFE,
        "replicated": replicated,
        "stated_durable": is_stated,
        "durable_at_risk": persistence is Safety.UNSAFE and not is_protected and _uses_durable(redis),
    }


def persistence_text(persistence: dict[str, bool | None]) -> str:
    """Describe a result of `read_persistence`."""
    if persistence["append_only"] is None:
        return "unknown: Redis does not report it"
    if persistence["append_only"]:
        return "append-only file"
    if persistence.get("stated_durable"):
        return "no append-only file, but `redis-durable` is set"
    if persistence["replicated"]:
        return "no append-only file, so only replicas protect durable messages"
    return "no append-only file, so durable messages are not durable, and without a replica they are refused"


def _uses_durable(redis: Any) -> bool:
    since_s = redis.time()[0] - IN_USE_S
    if redis.exists(durable_keys.DESTINATIONS, durable_keys.AWAITED_DEADLINES, keys.OWED_DEADLINES):
        return True
    return any(redis.zcount(key, since_s, "+inf") for key in (durable_keys.SENDERS, durable_keys.RECEIVERS))
