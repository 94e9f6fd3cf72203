"""Warns while a site works, but would not survive the failure that its standbys are for."""

import time
from collections.abc import Iterator, Sequence

from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.lease_members import Member

SETTLE_S = 15.0
"""Seconds for which a gateway must be missing. A restart takes less."""

PAIRED_S = 60.0
"""Seconds for which two gateways must run together before one is missed. In a rolling update they overlap for less."""


class GatewayRedundancy:
    """Remembers the gateways that have run together, because Redis soon forgets one that has gone."""

    def __init__(self) -> None:
        self._paired_since_s: float | None = None
        self._last_paired_s = 0.0
        self._expected: set[str] = set()

    def note(self, members: Sequence[Member]) -> None:
        """Take note of the gateways that compete for the lease now."""
        running = [member.place for member in members if not member.silent]
        if len(running) < 2:
            self._paired_since_s = None
            return
        self._last_paired_s = time.monotonic()
        self._paired_since_s = self._paired_since_s or self._last_paired_s
        if self._last_paired_s - self._paired_since_s >= PAIRED_S:
            self._expected = set(running)

    def problems(self, members: Sequence[Member]) -> Iterator[Problem]:
        """Yield a warning if only one of the gateways is left."""
        self.note(members)
        if self._expected and time.monotonic() - self._last_paired_s >= SETTLE_S:
            cause = f"No standby gateway is left; gateways ran on {' and '.join(sorted(self._expected))}"
            remedy = "start another gateway with --standby; if one gateway is enough, restart this one"
            yield Problem("standby_missing", Severity.WARNING, cause, remedy)
