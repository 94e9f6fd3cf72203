"""Ranking of relays by their number of recent failures (spec rmb 6.8). No I/O.

Failures expire after a period. Ties are broken at random to spread the load.
"""

from collections import deque
from collections.abc import Callable, Iterable

from rmb_peer.runtime.lru import Lru

FAILURES_MAX = 100
"""Maximum number of failures recorded per relay."""

RELAYS_MAX = 1000
"""Maximum number of relays whose failures are recorded, since untrusted users choose the names."""


class Ranker:
    """A ranking of relays by their failures in a sliding time window."""

    def __init__(self, period_s: float, random: Callable[[], float]) -> None:
        """Create a ranking of remote relays in which each failed send counts against a relay for `period_s` seconds.

        `random` returns numbers in [0, 1) to break ties.
        """
        self._period_s = period_s
        self._random = random
        self._failures: Lru[str, deque[float]] = Lru(RELAYS_MAX)

    def failed(self, name: str, now_s: float) -> None:
        """Record that a send to relay `name` failed at `now_s`, which makes that relay less preferred for a while."""
        failures = self._failures.get(name)
        if failures is None:
            failures = deque(maxlen=FAILURES_MAX)
            self._failures.put(name, failures)
        failures.append(now_s)

    def failures(self, name: str, now_s: float) -> int:
        """Return how many sends to relay `name` failed in the last `period_s` seconds (set in the constructor)."""
        failures = self._failures.get(name)
        if failures is None:
            return 0
        while failures and abs(now_s - failures[0]) >= self._period_s:  # the clock may have been set back
            failures.popleft()
        return len(failures)

    def order(self, names: Iterable[str], now_s: float) -> list[str]:
        """Return the relay names sorted by recent failures, fewest first, with ties in random order."""
        return sorted(sorted(names), key=lambda name: (self.failures(name, now_s), self._random()))
