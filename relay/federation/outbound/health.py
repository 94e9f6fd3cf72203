"""Health of a remote relay: exponential backoff and a circuit breaker. No I/O.

| State | Meaning |
|---|---|
| `closed` | all envelopes are sent |
| `open` | several consecutive attempts failed: nothing is sent until the backoff ends |
| `half-open` | the backoff has ended: a few probes are sent, and one success closes the breaker |

The backoff is derived from the failure count in Redis, so a restart does not shorten it and another process can
continue. `rmb_peer.protocol.backoff.Backoff` keeps its state in memory and cannot do that.
"""

from collections.abc import Callable
from dataclasses import dataclass, fields, replace
from enum import StrEnum
from typing import Any

import orjson

from rmb_peer.runtime.network.http_response import CLOCK_S_MAX

RETRY_AFTER_S_MAX = 300.0
"""Maximum seconds that this relay waits because of another relay's `Retry-After`.

A longer delay is shortened to this, since many envelopes expire within an hour.
"""

ERROR_CHARS_MAX = 200
"""Maximum number of characters that are stored of the error message of a remote relay's last failure."""

_DOUBLINGS_MAX = 30


class BreakerState(StrEnum):
    """The state of a remote relay's circuit breaker."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half-open"


@dataclass(frozen=True, slots=True)
class RelayHealth:
    """The backoff and circuit breaker state of one remote relay.

    Attributes:
        failures: the number of consecutive failures.
        retry_at_s: the earliest time of the next attempt, in Unix seconds.
        reason: a short, fixed label for the last failure.
        error: the message of the last failure.
        failed_at_s: the time of the last failure, in Unix seconds; 0 for never.
        answered: whether the relay has ever accepted an envelope. If not, its name may be fake.
    """

    failures: int = 0
    retry_at_s: float = 0.0
    reason: str = ""
    error: str = ""
    failed_at_s: float = 0.0
    answered: bool = False

    def state(self, now_s: float, open_after: int) -> BreakerState:
        """Return the state of the circuit breaker, which opens after `open_after` consecutive failures."""
        if self.failures < open_after:
            return BreakerState.CLOSED
        return BreakerState.OPEN if now_s < self.retry_at_s else BreakerState.HALF_OPEN

    def failed(
        self,
        now_s: float,
        reason: str,
        error: str,
        pause: "BackoffRange",
        random: Callable[[], float],
        after_s: float = 0.0,
    ) -> "RelayHealth":
        """Return a remote relay's state after one more failed send: a higher failure count and a new, jittered backoff.

        Args:
            now_s: Unix seconds.
            reason: a short, fixed label.
            error: the message for the operator.
            pause: the backoff range.
            random: returns numbers in [0, 1).
            after_s: the relay's `Retry-After` (RFC 9110, 10.2.3); honoured up to five minutes.
        """
        longest_s = min(pause.first_s * 2 ** min(self.failures, _DOUBLINGS_MAX), pause.most_s)
        own_s = longest_s * (1.0 - random() / 2)
        asked_s = min(max(after_s, 0.0), RETRY_AFTER_S_MAX)
        retry_at_s = now_s + max(own_s, asked_s)
        return RelayHealth(self.failures + 1, retry_at_s, reason, error[:ERROR_CHARS_MAX], now_s, self.answered)

    def corrected(self, now_s: float) -> "RelayHealth":
        """Return this state, with the retry delay cleared if the last failure is dated in the future.

        That happens when the clock was set back.
        """
        return self.at_once() if self.failed_at_s > now_s + CLOCK_S_MAX else self

    def succeeded(self) -> "RelayHealth":
        """Return the state after the relay has accepted an envelope: no failures and no backoff.

        The last error is kept for the operator.
        """
        if self.failures == 0 and self.answered:
            return self
        return replace(self, failures=0, retry_at_s=0.0, answered=True)

    def at_once(self) -> "RelayHealth":
        """Return a copy with the backoff cleared, so that the next attempt is immediate."""
        return replace(self, retry_at_s=0.0)

    def text(self) -> bytes:
        """Serialise this remote relay's failure count, backoff and last error as JSON, for storing in Redis."""
        return orjson.dumps({name.name: getattr(self, name.name) for name in fields(self)})


@dataclass(frozen=True, slots=True)
class BackoffRange:
    """The range of an exponential backoff, which doubles from `first_s` up to `most_s`."""

    first_s: float
    most_s: float


def read_health(text: bytes | None, now_s: float, pause_s_max: float) -> RelayHealth:
    """Parse a remote relay's backoff state from the JSON of `RelayHealth.text`.

    Missing or invalid input gives a state without failures. A retry delay above both `pause_s_max` and
    `RETRY_AFTER_S_MAX` is capped, since the clock must have been wrong when the delay began.
    """
    try:
        value: Any = orjson.loads(text or b"{}")
        health = RelayHealth(
            failures=_number(value, "failures", int),
            retry_at_s=_number(value, "retry_at_s", float),
            reason=str(value.get("reason", ""))[:ERROR_CHARS_MAX],
            error=str(value.get("error", ""))[:ERROR_CHARS_MAX],
            failed_at_s=_number(value, "failed_at_s", float),
            answered=value.get("answered") is True,
        )
    except (ValueError, TypeError, AttributeError, OverflowError):
        return RelayHealth()
    return replace(health, retry_at_s=min(health.retry_at_s, now_s + max(pause_s_max, RETRY_AFTER_S_MAX)))


def _number(value: Any, name: str, kind: Callable[[Any], Any]) -> Any:
    number = kind(value.get(name, 0))
    if not 0 <= number < 2**53:
        raise ValueError(name)
    return number
