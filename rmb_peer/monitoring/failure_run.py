"""The rule for `calls_failing`, which the gateway and `serve --http` share. No I/O; times are seconds."""

from dataclasses import dataclass

FAILURES_MIN = 3
SPAN_S_MIN = 60
"""Failures are reported from this number on, if they span this long. A typo or a deployment causes a shorter burst."""

REPORTED_S = 900
"""Seconds for which a command is reported after its last failure, so that the problem of a retired one ends."""


@dataclass(slots=True)
class FailureRun:
    """The failed calls of a command since its last successful one.

    Attributes:
        in_a_row: their number.
        failed_s, why: the time and the description of the last of them.
        first_s: the time of the first.
        good_s: when the newest successful call arrived.
    """

    in_a_row: int = 0
    failed_s: float = 0
    why: str = ""
    first_s: float = 0
    good_s: float = 0

    def add(self, began_s: float, now_s: float, failure: str | None) -> None:
        """Count a call that ends now."""
        if failure is None:
            self.in_a_row = 0
            self.good_s = began_s
        elif not began_s < self.good_s <= now_s:  # a timeout can come long after a later call has succeeded
            self.first_s = min(self.first_s, now_s) if self.in_a_row else now_s
            self.in_a_row += 1
            self.failed_s = now_s
            self.why = failure

    def saved(self) -> tuple[int, float, str, float] | tuple[()]:
        """Return the first fields, which survive a restart. A short run has none, so it causes no write."""
        return (self.in_a_row, self.failed_s, self.why, self.first_s) if self.in_a_row >= FAILURES_MIN else ()

    def is_reported(self, now_s: float) -> bool:
        """Return whether the failures are lasting and recent."""
        is_lasting = self.in_a_row >= FAILURES_MIN and self.failed_s - self.first_s >= SPAN_S_MIN
        return is_lasting and abs(now_s - self.failed_s) < REPORTED_S
