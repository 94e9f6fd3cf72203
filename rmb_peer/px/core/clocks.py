"""The members' wall clocks. They are used only for timestamps; consensus does not depend on them."""

from collections.abc import Callable, Iterable

SKEW_MS_MAX = 10_000
"""Clocks that differ by more are reported, and a timestamp that is further ahead is not carried forward."""


class Clocks:
    """This member's clock, and the others' as they last reported them, advanced by the monotonic clock."""

    def __init__(self, clock_ms: Callable[[], int]) -> None:
        self._clock_ms = clock_ms
        self._origins_ms: dict[str, int] = {}

    def own_ms(self) -> int:
        """Return this member's Unix time; never 0, which on the wire means that none was sent."""
        return max(1, self._clock_ms())

    def report(self, member: str, time_ms: int, now_s: float) -> None:
        """Record the time that a member has sent; 0 forgets it."""
        if time_ms:
            self._origins_ms[member] = time_ms - int(now_s * 1000)
        else:
            self._origins_ms.pop(member, None)

    def timestamp_ms(self, voters: Iterable[str], now_s: float) -> int:
        """Return the time for a batch: the own clock, or the voters' median if that is far from it."""
        own, origins, elapsed = self.own_ms(), self._origins_ms, int(now_s * 1000)
        times = sorted([own, *[origins[voter] + elapsed for voter in voters if voter in origins]])
        median = min(max(own, times[(len(times) - 1) // 2]), times[len(times) // 2])
        return own if abs(median - own) <= SKEW_MS_MAX else median

    def skews_ms(self, now_s: float) -> dict[str, int]:
        """Return how far each skewed clock is ahead of this member's; negative if it is behind."""
        own = self.own_ms() - int(now_s * 1000)
        return {member: origin - own for member, origin in self._origins_ms.items() if abs(origin - own) > SKEW_MS_MAX}
