"""Which replicas must have a write, so that the one that a failover promotes has it. No I/O.

WAIT returns only a number. So one replica that can be promoted has a write if more replicas confirm than cannot be.

`SENTINEL FAILOVER` needs more. It chooses by offsets that are up to 10 s old, and the old primary goes on accepting
writes, which the other replicas confirm. So a write counts in two cases:

- Every replica that the Sentinels know has it. A promoted replica confirms nothing more, even while the old primary
  still lists its connection, because WAIT counts acknowledged offsets.
- Fewer have it, and the Sentinels then report no failover. A Sentinel reports its failover from before it chooses a
  replica until it names the new primary, so there is no moment at which it shows neither.

What remains is a failover that promotes a replica before it has caught up with what it has missed.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

LAG_S = 0.5
"""Seconds for which a write waits for all online replicas, before it goes on with the required number."""

RETRY_S = 2.0
RETRY_WAIT_S = 0.1
"""How often, and for how long, a write waits again for a replica that was left behind."""


@dataclass(frozen=True, slots=True)
class Replicas:
    """The replicas of one primary, as a Sentinel or a cluster sees them.

    Attributes:
        known: all of them.
        online: those that are not marked as down.
        backups: the online ones that cannot be promoted.
        priorities: the priorities of those that can be promoted, online or not.
        is_listed: false if only their number is visible.
    """

    known: int = 0
    online: int = 0
    backups: int = 0
    priorities: frozenset[int] = frozenset()
    is_listed: bool = True

    @classmethod
    def of_sentinel(cls, known: int, listed: Sequence[Mapping[bytes, bytes]] | None) -> "Replicas":
        """Read the reply to SENTINEL REPLICAS, which omits those with `replica-announced no`; `None` if denied."""
        if listed is None:
            return cls(known, known, is_listed=False)
        online = [one for one in listed if b"s_down" not in one[b"flags"]]
        backups = sum(one[b"slave-priority"] == b"0" for one in online)
        reached = [one for one in listed if one[b"runid"]]  # the others show a default priority
        priorities = frozenset(int(one[b"slave-priority"]) for one in reached) - {0}
        return cls(known, known - len(listed) + len(online), backups, priorities)

    @classmethod
    def of_shard(cls, nodes: bytes) -> "Replicas":
        """Read a primary's reply to CLUSTER NODES."""
        rows = [words for words in map(bytes.split, nodes.splitlines()) if len(words) > 3]
        own = [words[0] for words in rows if b"myself" in words[2]]
        flags = [set(words[2].split(b",")) for words in rows if words[3] in own]
        online = [one for one in flags if b"fail" not in one]
        priorities = frozenset(1 for one in flags if b"nofailover" not in one)
        return cls(len(flags), len(online), sum(b"nofailover" in one for one in online), priorities)

    @classmethod
    def strictest(cls, views: Iterable["Replicas"]) -> "Replicas":
        """Combine the views of several Sentinels, each of which can start a failover."""
        result = cls()
        for view in views:
            result = cls(
                max(result.known, view.known),
                max(result.online, view.online),
                max(result.backups, view.backups),
                result.priorities | view.priorities,
                result.is_listed and view.is_listed,
            )
        return result

    def needed(self, required: int) -> int:
        """Return how many must confirm: `required`, and one that can be promoted if there is any."""
        return max(required, self.backups + 1) if self.priorities else required

    def warnings(self, connected: int, required: int, unlisted: int) -> Iterator[str]:
        """Yield the risks of a setup with Sentinels, each as "observation: advice".

        Args:
            connected: the replicas that the primary reports; 0 if it denies INFO.
            required: the value of `--redis-replicas`.
            unlisted: how many Sentinels the URL omits.
        """
        count = max(connected, self.online)
        if self.backups and not self.priorities:
            yield "has no replica that can be promoted: start one whose replica-priority is not 0"
        if count <= required:
            return
        risks = [
            (not self.is_listed, "the Sentinels deny SENTINEL REPLICAS", "allow +sentinel|replicas"),
            (unlisted > 0, f"the URL omits {unlisted} of the Sentinels", "list them all"),
            (connected > self.online, f"the Sentinels reach only {self.online}", "check their network and auth-pass"),
            (len(self.priorities) > 1, "their priorities differ", "give them the same replica-priority"),
            (count - self.backups > 2 * required, "that is less than half", "require half of them"),
        ]
        for applies, reason, advice in risks:
            if applies:
                yield (
                    f"has {count} replicas, only {required} must confirm, and {reason}, so a failover can lose "
                    f"acknowledged messages: {advice}, or set --redis-replicas to {count}"
                )


@dataclass(slots=True)
class Pace:
    """How many replicas keep up with one primary. A process shares it, so that a slow replica delays few writes.

    Attributes:
        since_s: the monotonic time at which a replica was last left behind.
    """

    since_s: float = -math.inf
    _keeping_up: float = math.inf
    _tried_s: float = -math.inf

    def plan(self, online: int, now_s: float) -> tuple[int, float]:
        """Return for how many replicas the next write waits at first, and for how many seconds."""
        if online > self._keeping_up and now_s - self._tried_s >= RETRY_S:
            self._tried_s = now_s
            return online, RETRY_WAIT_S
        return int(min(online, self._keeping_up)), LAG_S

    def note(self, online: int, wanted: int, confirmed: int, now_s: float) -> bool:
        """Record the result of a planned wait, and return whether it has left a replica behind."""
        if confirmed < min(wanted, self._keeping_up):
            self._keeping_up = confirmed
            self.since_s = now_s
            self._tried_s = now_s
            return True
        self._keeping_up = math.inf if confirmed >= online else max(self._keeping_up, confirmed)
        return False
