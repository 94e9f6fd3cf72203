"""Per-twin rate limiting, with one token bucket for messages and one for bytes. The caller supplies the time.

A twin over the limit is throttled first: its connection is not read while a bucket is negative. A message is rejected
only if refilling the bucket to zero would take longer than `slow_s_max`. That happens when other sessions of the twin
are sending too, or when a message has already waited that long. All sessions of a twin share its buckets, which outlive
its connections (`twin_state`).
"""

import math
from dataclasses import dataclass

from relay.limits.twin_state import TwinState
from relay.routing_rules import Refusal
from rmb_peer.runtime.token_bucket import Bucket, Rate

EXCESS = Rate(250, 25)
"""Combined envelopes per second that the relay reads from all rmb.1 twins that keep exceeding their own limit.

Rejecting an envelope costs as much as forwarding it. Without this shared limit, these twins could saturate the relay.
"""

GROUP_MESSAGES = 8
GROUP_S_MAX = 0.2
"""How far a twin may exceed its rate limit before the relay pauses reading from it.

The margin is `GROUP_MESSAGES` messages or `GROUP_S_MAX` seconds' worth of messages, whichever is less. It lets the
relay read a throttled twin's messages in batches, because waking up for each one is expensive.
"""


@dataclass(frozen=True, slots=True)
class Rates:
    """The rate limits that apply to each twin.

    Attributes:
        messages: message rate; `None` for no limit.
        bytes: byte rate; `None` for no limit.
        slow_s_max: how long a message over the limit is delayed before it is rejected.
    """

    messages: Rate | None
    bytes: Rate | None
    slow_s_max: float


class TwinBuckets:
    """The message and byte token buckets of one twin."""

    __slots__ = ("_bytes", "_messages", "_owes", "_rates")

    def __init__(self, rates: Rates) -> None:
        self._rates = rates
        self._owes = False
        self._messages = None if rates.messages is None else Bucket(rates.messages)
        self._bytes = None if rates.bytes is None else Bucket(rates.bytes)

    def change(self, rates: Rates) -> None:
        """Apply new rate limits. A bucket whose rate has changed starts full."""
        before, self._rates = self._rates, rates
        if rates.messages != before.messages:
            self._messages = None if rates.messages is None else Bucket(rates.messages)
        if rates.bytes != before.bytes:
            self._bytes = None if rates.bytes is None else Bucket(rates.bytes)

    def wait_s(self, now_s: float) -> float:
        """Return the seconds until neither of the twin's token buckets is negative; 0 if it may send now."""
        if not self._owes:  # fast path: called for every frame
            return 0.0
        messages = self._messages.wait_s(0, now_s) if self._messages else 0.0
        size = self._bytes.wait_s(0, now_s) if self._bytes else 0.0
        self._owes = messages > 0 or size > 0
        return max(messages, size)

    def setting(self, now_s: float) -> str:
        """Return the flag of the limit that causes `wait_s`."""
        is_bytes = self._bytes is not None and self._bytes.wait_s(0, now_s) >= self.wait_s(now_s)
        return "--rate-bytes" if is_bytes else "--rate-messages"

    @property
    def tolerated_s(self) -> float:
        """Seconds by which a twin may get ahead of its rate limit before the relay pauses reading from it.

        This is measured as the time that the twin's token buckets need to refill from a negative balance to zero.
        """
        rates = self._rates
        if rates.messages is None:
            return 0.0
        return min(GROUP_MESSAGES / rates.messages.per_s, GROUP_S_MAX, rates.slow_s_max / 2)

    def take_all(self, messages: int, size_bytes: int, now_s: float) -> bool:
        """Charge several messages to the twin's rate limit at once, and return whether they all fit.

        If they do not, nothing is charged. The caller then uses the slower `take` for each message.
        """
        count = self._messages
        size = self._bytes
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
        """Take the tokens for one message, even if a bucket becomes negative.

        The message is rejected if a bucket is already so far negative that refilling it takes longer than `slow_s_max`.

        Args:
            size_bytes: the size of the message.
            now_s: Unix seconds.

        Returns:
            None if the message is accepted; otherwise the rejection, and no tokens are taken.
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
        self._owes = True  # possibly; `wait_s` checks
        return None


def too_fast(rate: Rate, what: str, wait_s: float) -> Refusal:
    """Build the "try again in `wait_s` seconds" rejection for a twin that sends faster than `rate`.

    `what` names the limited quantity, messages or bytes.
    """
    text = f"more than {rate.per_s} {what} per second: try again in {max(math.ceil(wait_s), 1)} s"
    return Refusal(f"rate_{what}", text, retry_after_ms=math.ceil(wait_s * 1000))


class TwinRates(TwinState[TwinBuckets]):
    """The token buckets that limit each twin's messages and bytes per second, for all twins."""

    def __init__(self, rates: Rates, absent_twins_max: int) -> None:
        """Create the table of each twin's token buckets for rate limiting. Each twin starts with full buckets.

        Args:
            rates: the limits of each twin.
            absent_twins_max: number of disconnected twins whose buckets are kept.
        """
        super().__init__(lambda: TwinBuckets(self._rates), absent_twins_max)
        self._rates = rates
        self.slow_s_max = rates.slow_s_max
        self._excess = Bucket(EXCESS)

    def excess_wait_s(self, debt_s: float, now_s: float) -> float:
        """Return the seconds to wait before reading the next envelope from a twin that is over its rate limit.

        All such twins share one token bucket (`EXCESS`). The wait is at most `debt_s`, the time until the twin is
        within its own limit again.
        """
        wait_s = self._excess.wait_s(1, now_s)
        if wait_s >= debt_s:
            return debt_s
        self._excess.spend(1, now_s)
        return wait_s

    def change(self, rates: Rates) -> None:
        """Apply new rate limits to all twins. Buckets whose rate has changed start full."""
        self._rates = rates
        self.slow_s_max = rates.slow_s_max
        for allowance in self.states():
            allowance.change(rates)
