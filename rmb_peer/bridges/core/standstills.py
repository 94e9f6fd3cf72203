"""Which downloads have come to a standstill, so that deletions no longer wait for them.

Only failures prove a standstill: a download that has not been tried may just be waiting for its turn. Their error codes
do not matter, because servers report a full bucket in any way, even as error 500.
"""

from collections.abc import Hashable
from typing import NamedTuple

PATIENCE_S = 25.0
"""Seconds between the first and the latest failure of a standstill. An outage of the target is noticed sooner."""


class _Series(NamedTuple):
    first_s: float
    last_s: float
    done_bytes: int = 0


class Standstills:
    """The unbroken series of failures of downloads, or of groups of them. Each has a name that the caller chooses."""

    def __init__(self) -> None:
        self._series: dict[Hashable, _Series] = {}

    def failed(self, name: Hashable, now_s: float) -> None:
        """Record a failed attempt."""
        self._series[name] = self._series.get(name, _Series(now_s, now_s))._replace(last_s=now_s)

    def reached(self, name: Hashable, done_bytes: int, now_s: float) -> None:
        """Record how far an attempt has come. Only getting further than all earlier attempts is progress."""
        if name in self._series and done_bytes > self._series[name].done_bytes:
            self._series[name] = _Series(now_s, now_s, done_bytes)

    def end(self, name: Hashable) -> None:
        """End the series of `name`."""
        self._series.pop(name, None)

    def excuse(self) -> None:
        """End all series, because an outage explains them."""
        self._series.clear()

    def proven(self, responded_s: float) -> set[Hashable]:
        """Return the names of the standstills. Failures after the publisher's latest response may be an outage."""
        return {name for name, one in self._series.items() if min(one.last_s, responded_s) - one.first_s >= PATIENCE_S}
