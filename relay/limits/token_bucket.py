"""A token bucket that may go into debt. Pure; the time comes in, and it may stand still or go back.

An action may cost more than the bucket holds. It is taken whenever the debt is small enough, and later ones wait until
the debt is paid. So the average rate is exact, whatever single actions cost.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Rate:
    """How much, and how much at once.

    Attributes:
        per_s: tokens that come in each second.
        burst: tokens that can be saved up, and spent at once after a pause.
    """

    per_s: float
    burst: float

    def __str__(self) -> str:
        """As its flag is written."""
        return f"{self.per_s}/s,{self.burst}"

    def __post_init__(self) -> None:
        assert self.per_s > 0 and self.burst > 0


class Bucket:
    """What one client may still spend.

    Attributes:
        tokens: how much that is, as of the last `refill`; a debt when below 0.
    """

    __slots__ = ("_at_s", "_rate", "tokens")

    def __init__(self, rate: Rate) -> None:
        """Start full, at no particular time."""
        self._rate = rate
        self.tokens = float(rate.burst)
        self._at_s = 0.0

    def wait_s(self, cost: float, now_s: float) -> float:
        """How long until this much can be spent without debt; 0 when it can be spent now."""
        self.refill(now_s)
        return max((cost - self.tokens) / self._rate.per_s, 0.0)

    def spend(self, cost: float, now_s: float) -> None:
        """Take this much, even into debt."""
        self.refill(now_s)
        self.tokens -= cost

    def refill(self, now_s: float) -> None:
        """Add the tokens that have come in since the last call."""
        if now_s > self._at_s:
            self.tokens += (now_s - self._at_s) * self._rate.per_s
        if self.tokens > self._rate.burst:
            self.tokens = float(self._rate.burst)
        self._at_s = now_s
