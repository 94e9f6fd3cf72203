"""How another relay is doing: growing pauses between attempts, and a circuit breaker. Pure.

| State | Meaning |
|---|---|
| `closed` | everything is sent |
| `open` | several attempts in a row have failed: nothing is sent until the pause is over |
| `half-open` | the pause is over: a few probes are sent, and one success closes the breaker |

The pause follows from the number of failures, which is kept in the store: a restart does not shorten it, and another
process can continue. `rmb_peer.protocol.backoff.Backoff`, which keeps its pause in memory, cannot do that.
"""

from collections.abc import Callable
from dataclasses import dataclass, fields, replace
from enum import StrEnum
from typing import Any

import orjson

from rmb_peer.runtime.http_response import CLOCK_S_MAX

RETRY_AFTER_S_MAX = 300.0
"""Longest pause that another relay may ask for: many envelopes expire within an hour."""

ERROR_CHARS_MAX = 200
"""Characters of an error that are kept."""

_DOUBLINGS_MAX = 30


class BreakerState(StrEnum):
    """Of the circuit breaker."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half-open"


@dataclass(frozen=True, slots=True)
class RelayHealth:
    """What is known of one relay.

    Attributes:
        failures: in a row.
        retry_at_s: Unix seconds before which nothing is tried.
        reason: of the last failure, short and fixed.
        error: its text.
        failed_at_s: Unix seconds of it; 0 for never.
        answered: whether it has ever taken anything. Anybody can make up the name of a relay that has not.
    """

    failures: int = 0
    retry_at_s: float = 0.0
    reason: str = ""
    error: str = ""
    failed_at_s: float = 0.0
    answered: bool = False

    def state(self, now_s: float, open_after: int) -> BreakerState:
        """Of the breaker, which opens after `open_after` failures in a row."""
        if self.failures < open_after:
            return BreakerState.CLOSED
        return BreakerState.OPEN if now_s < self.retry_at_s else BreakerState.HALF_OPEN

    def failed(
        self, now_s: float, reason: str, error: str, pause: "Pause", random: Callable[[], float], after_s: float = 0.0
    ) -> "RelayHealth":
        """After one more failure.

        Args:
            now_s: Unix seconds.
            reason: short and fixed.
            error: for the operator.
            pause: how long to wait.
            random: returns numbers in [0, 1).
            after_s: how long the other relay asked us to wait (RFC 9110, 10.2.3); honoured up to five minutes.
        """
        longest_s = min(pause.first_s * 2 ** min(self.failures, _DOUBLINGS_MAX), pause.most_s)
        own_s = longest_s * (1.0 - random() / 2)
        asked_s = min(max(after_s, 0.0), RETRY_AFTER_S_MAX)
        retry_at_s = now_s + max(own_s, asked_s)
        return RelayHealth(self.failures + 1, retry_at_s, reason, error[:ERROR_CHARS_MAX], now_s, self.answered)

    def corrected(self, now_s: float) -> "RelayHealth":
        """Without its pause if that began in the future: the clock has been set back since."""
        return self.at_once() if self.failed_at_s > now_s + CLOCK_S_MAX else self

    def succeeded(self) -> "RelayHealth":
        """After a success. The last error stays, for the operator."""
        if self.failures == 0 and self.answered:
            return self
        return replace(self, failures=0, retry_at_s=0.0, answered=True)

    def at_once(self) -> "RelayHealth":
        """The pause is over because the operator says so."""
        return replace(self, retry_at_s=0.0)

    def text(self) -> bytes:
        """For the store."""
        return orjson.dumps({name.name: getattr(self, name.name) for name in fields(self)})


@dataclass(frozen=True, slots=True)
class Pause:
    """How pauses grow: doubled from `first_s` to `most_s`."""

    first_s: float
    most_s: float


def read_health(text: bytes | None, now_s: float, pause_s_max: float) -> RelayHealth:
    """Read what `RelayHealth.text` wrote. Anything else counts as a relay that nothing is known about.

    A pause longer than the longest is cut: the clock was wrong when it began.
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
