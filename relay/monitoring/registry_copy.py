"""How current a relay's copy of the registry is: the stored state, its metrics, and their meaning. No I/O."""

from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from enum import IntEnum
from typing import Any

import orjson

from rmb_peer.runtime.display.durations import span_text


class Condition(IntEnum):
    """The result of the last attempt to update the copy. The numbers are the values of a metric."""

    CURRENT = 0
    COPYING = 1
    UNREACHABLE = 2
    NOT_ALLOWED = 3


ADVICE = {
    Condition.CURRENT: "",
    Condition.COPYING: "it is being compared with the registry",
    Condition.UNREACHABLE: "the registry cannot be read (see the log), so sites cannot join or change their records",
    Condition.NOT_ALLOWED: "the registry does not let this relay read: add this address to its --registry-read-from",
}


@dataclass(frozen=True, slots=True)
class CopyState:
    """The progress of the copy. It is stored in Redis, so that any process can show it and continue.

    Attributes:
        feed: the name of the registry's change feed; empty before the first contact.
        after: the number of the last change that was copied.
        compared_to: the twin id up to which the copy has been compared with the registry; `None` between comparisons.
        compared_s: the Unix time at which the last comparison ended; 0 if there was none with this feed.
        current_s: the Unix time at which the copy was last known to be complete and current; 0 for never.
        public: whether the registry has stated that anyone may read it.
        condition: a `Condition`.
    """

    feed: str = ""
    after: int = 0
    compared_to: int | None = None
    compared_s: float = 0.0
    current_s: float = 0.0
    public: bool = False
    condition: int = Condition.COPYING

    def encode(self) -> bytes:
        """Return the state as JSON."""
        return orjson.dumps(asdict(self))

    @classmethod
    def decode(cls, stored: bytes | None) -> "CopyState":
        """Parse the result of `encode`. Anything else gives the initial state, from which the copy is rebuilt."""
        try:
            return cls(**orjson.loads(stored or b"{}"))
        except (ValueError, TypeError):
            return cls()

    def gauges(self, twins: int, now_s: Callable[[], float]) -> Iterator[tuple[str, str, float]]:
        """Yield the name, help text and value of each metric."""
        states = ", ".join(f"{one.value} {one.name.lower()}" for one in Condition)
        yield "relay_registry_copy_state", f"State of the registry copy: {states}.", int(self.condition)
        yield "relay_registry_copy_twins", "Twins in the registry copy.", twins
        if self.current_s:
            age_s = round(max(0.0, now_s() - self.current_s), 1)
            yield "relay_registry_copy_age_seconds", "Time since the registry copy was last known to be current.", age_s


def copy_status(total: Callable[[str], float | None]) -> dict[str, Any] | None:
    """Return the copy's state from the relay's metrics, which `total` returns by name; `None` if there is no copy."""
    if (number := total("relay_registry_copy_state")) not in list(Condition):
        return None
    condition = Condition(int(number or 0))
    twins = int(total("relay_registry_copy_twins") or 0)
    age_s = total("relay_registry_copy_age_seconds")
    age = "not complete yet" if age_s is None else f"current {span_text(age_s)} ago"
    summary = f"{twins} twins, {age}"
    text = "; ".join(filter(None, [summary, ADVICE[condition]]))
    return {"state": condition.name.lower(), "twins": twins, "age_s": age_s, "summary": summary, "text": text}
