"""A token bucket that can go into debt. The caller supplies the time, which may stand still or go backwards.

An action may cost more than the bucket holds. It is allowed whenever the debt is small enough, and later actions wait
until the debt is paid. So the average rate is exact, whatever individual actions cost.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Rate:
    """The refill rate and burst size of a token bucket.

    Attributes:
        per_s: tokens added per second.
        burst: capacity of the bucket.
    """

    per_s: float
    burst: float

    def __str__(self) -> str:
        """Format the rate in the syntax of its flag, `N/s,BURST`."""
        return f"{self.per_s}/s,{self.burst}"

    def __post_init__(self) -> None:
        assert self.per_s > 0 and self.burst > 0


class Bucket:
    """A token bucket whose balance can become negative.

    Attributes:
        tokens: the balance at the last `refill`; negative means debt.
    """

    __slots__ = ("_at_s", "_rate", "tokens")

    def __init__(self, rate: Rate) -> None:
        """Create a full bucket."""
        self._rate = rate
        self.tokens = float(rate.burst)
        self._at_s = 0.0

    def wait_s(self, cost: float, now_s: float) -> float:
        """Return the seconds until `cost` tokens can be spent without debt; 0 if they are available now."""
        self.refill(now_s)
        return max((cost - self.tokens) / self._rate.per_s, 0.0)

    def spend(self, cost: float, now_s: float) -> None:
        """Remove `cost` tokens, even if the bucket goes into debt."""
        self.refill(now_s)
        self.tokens -= cost

    def refill(self, now_s: float) -> None:
        """Add the tokens accrued since the last call, up to the burst size."""
        if now_s > self._at_s:
            self.tokens += (now_s - self._at_s) * self._rate.per_s
        if self.tokens > self._rate.burst:
            self.tokens = float(self._rate.burst)
        self._at_s = now_s
