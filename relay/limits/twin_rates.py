"""How fast a twin may send: a token bucket of messages and one of bytes. Pure; the time comes in.

A twin that sends faster is slowed down first: its connection is not read while there is a debt. A message is refused
only when the debt is longer than `slow_s_max`. That happens when other sessions of the twin send, too, or when a
message has waited long enough. All sessions of a twin share its buckets, which outlive its connections (`twin_state`).
"""

import math
from dataclasses import dataclass

from relay.limits.token_bucket import Bucket, Rate
from relay.limits.twin_state import TwinState
from relay.routing_rules import Refusal

EXCESS = Rate(250, 25)
"""Envelopes of rmb.1 that are read although their twins are in debt, for all twins together. To refuse one costs as
much as to carry one, so without a limit the twins that are too fast would have the whole relay."""

GROUP_MESSAGES, GROUP_S_MAX = 8, 0.2
"""A twin that is slowed down is read in groups: it is dear to wake up for each message, and to store it alone."""


@dataclass(frozen=True, slots=True)
class Rates:
    """What a twin may send.

    Attributes:
        messages: how many; `None` for no limit.
        bytes: their bytes together; `None` for no limit.
        slow_s_max: how long a message is held back before it is refused.
    """

    messages: Rate | None
    bytes: Rate | None
    slow_s_max: float


class Allowance:
    """One twin's buckets."""

    __slots__ = ("_bytes", "_messages", "_owes", "_rates")

    def __init__(self, rates: Rates) -> None:
        """Start with full buckets."""
        self._rates = rates
        self._owes = False
        self._messages = None if rates.messages is None else Bucket(rates.messages)
        self._bytes = None if rates.bytes is None else Bucket(rates.bytes)

    def change(self, rates: Rates) -> None:
        """Apply other rates from now on."""
        before, self._rates = self._rates, rates
        if rates.messages != before.messages:
            self._messages = None if rates.messages is None else Bucket(rates.messages)
        if rates.bytes != before.bytes:
            self._bytes = None if rates.bytes is None else Bucket(rates.bytes)

    def wait_s(self, now_s: float) -> float:
        """How long the twin has to wait until its debt is paid; 0 when it may go on."""
        if not self._owes:  # nearly always, and this is asked for every frame
            return 0.0
        messages = self._messages.wait_s(0, now_s) if self._messages else 0.0
        size = self._bytes.wait_s(0, now_s) if self._bytes else 0.0
        self._owes = messages > 0 or size > 0
        return max(messages, size)

    @property
    def tolerated_s(self) -> float:
        """The debt below which its present group is read on."""
        rates = self._rates
        if rates.messages is None:
            return 0.0
        return min(GROUP_MESSAGES / rates.messages.per_s, GROUP_S_MAX, rates.slow_s_max / 2)

    def take_all(self, messages: int, size_bytes: int, now_s: float) -> bool:
        """Spend what several messages cost, if that needs no debt. Else spend nothing: the caller takes each by itself.

        This is the ordinary case, at the cost of one message.
        """
        count, size = self._messages, self._bytes
        if count is not None:
            count.refill(now_s)
            if count.tokens < messages:
                return False
        if size is not None:
            size.refill(now_s)
            if size.tokens < size_bytes:
                return False
            size.tokens -= size_bytes
        if count is not None:
            count.tokens -= messages
        return True

    def take(self, size_bytes: int, now_s: float) -> Refusal | None:
        """Spend what a message costs.

        Args:
            size_bytes: its length.
            now_s: Unix seconds.

        Returns:
            why it is refused, in which case nothing is spent.
        """
        if self.take_all(1, size_bytes, now_s):
            return None
        slow_s_max = self._rates.slow_s_max
        if self._messages and self._rates.messages and self._messages.wait_s(0, now_s) > slow_s_max:
            return too_fast(self._rates.messages, "messages", self.wait_s(now_s))
        if self._bytes and self._rates.bytes and self._bytes.wait_s(0, now_s) > slow_s_max:
            return too_fast(self._rates.bytes, "bytes", self.wait_s(now_s))
        if self._messages:
            self._messages.spend(1, now_s)
        if self._bytes:
            self._bytes.spend(size_bytes, now_s)
        self._owes = True  # perhaps; `wait_s` finds out
        return None


def too_fast(rate: Rate, what: str, wait_s: float) -> Refusal:
    """The refusal of a twin that has sent too fast for longer than it is slowed down."""
    text = f"more than {rate.per_s} {what} per second: try again in {max(math.ceil(wait_s), 1)} s"
    return Refusal(f"rate_{what}", text, retry_after_ms=math.ceil(wait_s * 1000))


class TwinRates(TwinState[Allowance]):
    """The allowances of all twins."""

    def __init__(self, rates: Rates, absent_twins_max: int) -> None:
        """Start with full buckets.

        Args:
            rates: of each twin.
            absent_twins_max: twins without a connection whose buckets are kept.
        """
        super().__init__(lambda: Allowance(self._rates), absent_twins_max)
        self._rates = rates
        self.slow_s_max = rates.slow_s_max
        self._excess = Bucket(EXCESS)

    def excess_wait_s(self, debt_s: float, now_s: float) -> float:
        """Queue up to have one envelope read in spite of a debt; how long that takes. Never longer than to pay it."""
        wait_s = self._excess.wait_s(1, now_s)
        if wait_s >= debt_s:
            return debt_s
        self._excess.spend(1, now_s)
        return wait_s

    def change(self, rates: Rates) -> None:
        """Apply other rates from now on. Buckets whose rate has changed start full."""
        self._rates = rates
        self.slow_s_max = rates.slow_s_max
        for allowance in self.states():
            allowance.change(rates)
