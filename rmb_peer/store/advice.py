"""What to do about a Redis that responds, but has no room for writes or may lose data. No I/O."""

from collections.abc import Mapping
from typing import Any

from rmb_peer.store.disk_alarm import DISK_ADVICE, DISK_FULL
from rmb_peer.store.facts import ServerFacts

NOT_PERSISTENT = "has no append-only file, so durable messages are not durable: a crash of Redis can lose them"
PERSISTENCE_UNKNOWN = "Redis does not report whether it persists data"
UNKNOWN_REPLY_ADVICE = "look up this reply in the manual of your provider or server"
PERSISTENCE_ADVICE = (
    "at a provider, choose a plan with an append-only file or replicas. "
    "On your own server, run `CONFIG SET appendonly yes`, and set the same in its configuration file"
)


def advice_if_full(reason: str) -> str | None:
    """Return the remedy if the error text `reason` says that Redis lacks memory or cannot write to disk."""
    if DISK_FULL in reason:
        return DISK_ADVICE
    if "MISCONF" in reason:
        return "free space on its disk, and check its log"
    if "used memory > 'maxmemory'" in reason:
        return "wait until its queues have drained, or raise its memory limit; if it is embedded, its disk may be full"
    return None


def eviction_problem(memory: Mapping[str, Any]) -> str | None:
    """Return a warning if the fields of `INFO memory` show that the server may evict keys, otherwise `None`."""
    return ServerFacts(memory).as_reported.eviction_warning()
