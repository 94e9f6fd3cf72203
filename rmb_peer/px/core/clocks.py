"""The members' wall clocks. They are used only for timestamps; consensus does not depend on them."""

from collections.abc import Callable, Iterable

SKEW_MS_MAX = 10_000
"""Maximum tolerated difference between px members' wall clocks, in milliseconds. A larger difference is reported.

Timestamps in the log never decrease, except after a timestamp that was more than this far in the future.
"""


class Clocks:
    """This member's wall clock, and estimates of the other members' clocks.

    An estimate is the time that a member last reported, plus the time that has elapsed since.
    """

    def __init__(self, clock_ms: Callable[[], int]) -> None:
        self._clock_ms = clock_ms
        self._origins_ms: dict[str, int] = {}

    def own_ms(self) -> int:
        """Return this member's Unix time in milliseconds.

        The result is at least 1, because 0 in a protocol message means that no time was sent.
        """
        return max(1, self._clock_ms())

    def report(self, member: str, time_ms: int, now_s: float) -> None:
        """Update the estimate of another member's clock.

        `time_ms` is the Unix time that `member` reported; 0 discards the estimate. `now_s` is the local monotonic time
        at which the report arrived.
        """
        if time_ms:
            self._origins_ms[member] = time_ms - int(now_s * 1000)
        else:
            self._origins_ms.pop(member, None)

    def timestamp_ms(self, voters: Iterable[str], now_s: float) -> int:
        """Return the timestamp for a new log entry: the local Unix time, in milliseconds.

        If that differs from the median of the voters' clocks by more than `SKEW_MS_MAX`, return the median instead.
        """
        own = self.own_ms()
        origins = self._origins_ms
        elapsed = int(now_s * 1000)
        times = sorted([own, *[origins[voter] + elapsed for voter in voters if voter in origins]])
        median = min(max(own, times[(len(times) - 1) // 2]), times[len(times) // 2])
        return own if abs(median - own) <= SKEW_MS_MAX else median

    def skews_ms(self, now_s: float) -> dict[str, int]:
        """Return each member's clock offset from the local clock (positive: ahead), where it exceeds `SKEW_MS_MAX`."""
        own = self.own_ms() - int(now_s * 1000)
        return {member: origin - own for member, origin in self._origins_ms.items() if abs(origin - own) > SKEW_MS_MAX}
