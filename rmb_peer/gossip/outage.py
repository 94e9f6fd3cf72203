"""The clock by which a topic's unconfirmed publications age. It stops during an outage. No I/O; see DESIGN.md."""

import math
from dataclasses import dataclass

CATCH_UP_S = 120.0
"""Seconds with a connection but without a confirmation after which a backlog is treated like other publications.

The value is an estimate. It allows subscribers to reconnect after a relay's outage.
"""

RENEW_S = 60.0
"""Minimum seconds between two renewals of the cached copies, which expire by the real time."""


@dataclass(slots=True)
class OutageClock:
    """Counts time, except while the gateway is cut off, or a neighbor is receiving the backlog or a large payload.

    Attributes:
        checked_s: monotonic time of the last `advance`.
        now_s: the counted time.
        cut_off_s: the duration of the present outage.
        backlog_upto: the number of the last publication that an outage or restart has delayed; 0 if there is none.
        fetched_s: monotonic time at which a peer last got a piece of an unconfirmed payload.
    """

    checked_s: float
    now_s: float = 0.0
    cut_off_s: float = 0.0
    backlog_upto: int = 0
    fetched_s: float = -math.inf
    _progress_s: float = 0.0
    _renew_at_s: float = 0.0
    _has_stopped: bool = False

    def advance(self, monotonic_s: float, *, is_cut_off: bool, has_neighbors: bool) -> None:
        """Account for the time since the last call."""
        self.cut_off_s = self.cut_off_s + monotonic_s - self.checked_s if is_cut_off else 0.0
        if is_cut_off:
            self._progress_s = monotonic_s
        elif monotonic_s > max(self._progress_s, self.fetched_s) + CATCH_UP_S:
            self.backlog_upto = 0
        if is_cut_off or (self.backlog_upto and has_neighbors) or monotonic_s < self.fetched_s + CATCH_UP_S:
            self._has_stopped = True
        else:
            self.now_s += monotonic_s - self.checked_s
        self.checked_s = monotonic_s

    def delayed(self, number: int) -> None:
        """Make the publications up to this number the backlog."""
        self.backlog_upto = number
        self._progress_s = self.checked_s

    def confirmed(self, number: int) -> None:
        """Note that a neighbor has the publications up to this number."""
        self._progress_s = self.checked_s
        if number >= self.backlog_upto:
            self.backlog_upto = 0

    def take_renewal(self) -> bool:
        """Return whether the cached copies must be renewed now."""
        if not self._has_stopped or self.checked_s < self._renew_at_s:
            return False
        self._has_stopped = False
        self._renew_at_s = self.checked_s + RENEW_S
        return True
