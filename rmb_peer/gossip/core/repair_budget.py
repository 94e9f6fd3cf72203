"""The rate limit on the messages that a node resends to other members."""


class RepairBudget:
    """A token bucket that limits how much this node sends to help neighbors recover the messages that they missed."""

    __slots__ = ("at_s", "tokens")

    def __init__(self, tokens: float, now_s: float) -> None:
        self.tokens = tokens
        self.at_s = now_s

    def take(self, wanted: int, per_s: float, burst: float, now_s: float) -> int:
        """Refill this token bucket at `per_s` tokens per second, to at most `burst`; then remove up to `wanted` tokens,
        and return the number removed.
        """
        self.tokens = min(burst, self.tokens + (now_s - self.at_s) * per_s)
        self.at_s = now_s
        taken = min(wanted, int(self.tokens))
        self.tokens -= taken
        return taken
