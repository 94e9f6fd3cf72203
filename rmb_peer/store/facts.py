"""What is known about a Redis server's memory and persistence. A field that it hides is unknown, not safe. No I/O."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, NamedTuple

from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.disk_alarm import memory_limit

NO_EVICTION = "noeviction"
POLICIES = (
    NO_EVICTION,
    *(f"{keys}-{order}" for keys in ("allkeys", "volatile") for order in ("lfu", "lrm", "lru", "random")),
    "volatile-ttl",
)

LIMIT_BYTES_MIN = 1000 * 1000

LIMIT_HELP = "memory limit of your own Redis, if it hides that; 0: it has none"
POLICY_HELP = "eviction policy of your own Redis, if it hides that, such as noeviction"


class Safety(Enum):
    """Whether a property of a server can lose messages."""

    SAFE = auto()
    UNSAFE = auto()
    UNKNOWN = auto()


class StatedMemory(NamedTuple):
    """The settings `redis-maxmemory` and `redis-maxmemory-policy`, `None` if one is not set, and `redis-durable`."""

    limit_bytes: int | None = None
    policy: str | None = None
    is_durable: bool = False


NOTHING_STATED = StatedMemory()


def checked_limit(limit_bytes: int) -> int:
    """Return a stated memory limit. Raise `ValueError` if no server runs in it, since the quotas would follow it."""
    if 0 < limit_bytes < LIMIT_BYTES_MIN:
        raise ValueError(f"no Redis runs in {limit_bytes} bytes: add a unit, as in 30MiB")
    return limit_bytes


class ServerFacts(NamedTuple):
    """The fields of a reply to INFO, and what the operator has stated. A field wins over a statement.

    Attributes:
        info: the fields, as texts or numbers. It is empty if the server denies INFO.
        evicted_before: how many of the server's evictions are known to be old.
    """

    info: Mapping[str, Any]
    stated: StatedMemory = NOTHING_STATED
    evicted_before: int = 0

    @property
    def limit_bytes(self) -> int | None:
        """The memory limit: 0 if there is none, and `None` if it is unknown."""
        reported = self.number("maxmemory")
        return self.stated.limit_bytes if reported is None else memory_limit(reported)

    @property
    def policy(self) -> str | None:
        """The eviction policy, if it is known."""
        return str(self.info["maxmemory_policy"]) if "maxmemory_policy" in self.info else self.stated.policy

    @property
    def eviction(self) -> Safety:
        """Whether the server deletes keys when it is full."""
        if self._evicts_with_hidden_policy:
            return Safety.UNSAFE
        if self.limit_bytes == 0 or self.policy == NO_EVICTION:
            return Safety.SAFE
        return Safety.UNKNOWN if self.limit_bytes is None or self.policy is None else Safety.UNSAFE

    @property
    def persistence(self) -> Safety:
        """Whether the server writes each change to an append-only file."""
        return {None: Safety.UNKNOWN, 0: Safety.UNSAFE}.get(self.number("aof_enabled"), Safety.SAFE)

    @property
    def why_unsafe(self) -> str | None:
        """Return "observation: advice" if the server is no place for a durable message.

        A primary keeps its replication backlog for an hour after its last replica has left (`repl-backlog-ttl`).
        """
        if self.limit_bytes != 0 and self.policy is None:
            return "hides its eviction policy: choose noeviction at your provider, and set `redis-maxmemory-policy`"
        if self.limit_bytes != 0 and (self.policy or "").startswith("allkeys"):
            return "may evict any key when it is full: set its `maxmemory-policy` to `noeviction`"
        has_replica = self.number("connected_slaves") or self.number("repl_backlog_active")
        if self.persistence is Safety.SAFE or has_replica or self.stated.is_durable:
            return None
        if self.persistence is Safety.UNKNOWN:
            return "hides whether it keeps its data in a crash: if your provider promises that, set `redis-durable`"
        return (
            "has neither an append-only file nor a replica, so a crash would lose the message: set `appendonly yes` "
            "there, or restart with `redis-durable` if it keeps its data in another way"
        )

    @property
    def as_reported(self) -> "ServerFacts":
        """The facts that the reply shows by itself, to a reader that knows neither the settings nor earlier replies."""
        return self.without_past._replace(stated=NOTHING_STATED)

    @property
    def without_past(self) -> "ServerFacts":
        """The same facts, in which all evictions so far count as old."""
        return self._replace(evicted_before=self.number("evicted_keys") or 0)

    def after(self, info: Mapping[str, Any]) -> "ServerFacts":
        """Return the facts of a later reply. A restart of the server resets its count of evictions."""
        evicted = ServerFacts(info).number("evicted_keys") or 0
        return ServerFacts(info, self.stated, min(self.evicted_before, evicted))

    def number(self, field: str) -> int | None:
        """Return a field that holds a whole number; `None` if the server hides it, or has something else there."""
        text = str(self.info.get(field))
        return int(text) if text.isdecimal() else None

    def eviction_warning(self) -> str | None:
        """Return "observation: advice" if the server is known to evict keys."""
        if self._evicts_with_hidden_policy:
            return "has evicted keys, so it may evict messages: choose noeviction at your provider, then restart"
        if self.eviction is not Safety.UNSAFE:
            return None
        where = "" if "maxmemory_policy" in self.info else " at your provider, and then in redis-maxmemory-policy"
        return f"may evict messages when memory is full: maxmemory-policy is {self.policy}, set it to noeviction{where}"

    def unknown_memory(self, server: str) -> Problem | None:
        """Return a warning if a fact about the memory matters and is unknown. `server` begins its cause."""
        hidden = []
        if self.limit_bytes is None:
            hidden.append(("its memory limit", "one backlog may fill it", "redis-maxmemory"))
        if self.policy is None and self.limit_bytes != 0:
            hidden.append(("its eviction policy", "it may evict messages", "redis-maxmemory-policy"))
        if not hidden:
            return None
        facts, risks, settings = (" and ".join(texts) for texts in zip(*hidden, strict=True))
        cause = f"{server} hides {facts}, so {risks}"
        remedy = f"copy the provider's settings to {settings}"
        if self.policy != NO_EVICTION:
            remedy = f"choose noeviction at your provider, and {remedy}"
        if self.policy not in (None, NO_EVICTION):
            cause += f", and its policy {self.policy} then evicts messages"
        return Problem("store_memory_unknown", Severity.WARNING, cause, remedy)

    @property
    def _evicts_with_hidden_policy(self) -> bool:
        return "maxmemory_policy" not in self.info and (self.number("evicted_keys") or 0) > self.evicted_before
