"""The problem `durable_unhandled`: a site leaves delivered messages unhandled, and says that its service is stuck.

A sender cannot tell a dead worker from a long handler or a closed shop, so it needs that word from the receiver.
"""

import asyncio
import time
from collections.abc import Callable, Container, Iterable, Iterator

from rmb_peer.durable.tracking.tracker import Tracker
from rmb_peer.queues.codec.tracking import Query, Row
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.display.durations import span_text
from rmb_peer.runtime.problems import Problem, Severity

LOOK_S = 10
LISTED_MAX = 10


class Unhandled:
    """`stuck` yields each twin and command for which that twin has lately said that its service is stuck."""

    def __init__(
        self,
        tracker: Tracker,
        names: SiteNames,
        stuck: Callable[[], Iterable[tuple[int, str]]],
        partners: Container[int],
        stuck_age_s: int,
    ) -> None:
        self._tracker = tracker
        self._names = names
        self._stuck = stuck
        self._partners = partners
        self._stuck_age_s = stuck_age_s
        self._overdue: dict[tuple[int, str], Row] = {}

    async def run(self) -> None:
        """Look for an overdue message of each stuck service, until cancelled. Its site's word alone raises nothing."""
        while self._stuck_age_s:
            await asyncio.sleep(LOOK_S)
            stuck = sorted(self._stuck(), key=lambda pair: (pair[0] not in self._partners, pair))
            found = {pair: await self._first_overdue(*pair) for pair in stuck[:LISTED_MAX]}
            self._overdue = {pair: row for pair, row in found.items() if row}

    def problems(self) -> Iterator[Problem]:
        """An own site wakes its operator by itself, so only a partner's does so here."""
        for (twin, command), row in self._overdue.items():
            age = f" for {span_text(time.time() - row.since)}" if row.since else ""
            cause = f"{row.site} has left a message for {command!r} unhandled{age}, and says that this service is stuck"
            remedy = f"ask its operator, and see `rmb-peer where --state delivered --site {row.site}`"
            severity = Severity.ERROR if twin in self._partners else Severity.WARNING
            yield Problem("durable_unhandled", severity, cause, remedy, row.site)

    async def _first_overdue(self, twin: int, command: str) -> Row | None:
        rows: list[Row] = []
        after: str | None = ""
        while not rows and after is not None:
            query = Query("", ["delivered"], [twin], command, self._stuck_age_s, limit=1, after=after)
            rows, after = await self._tracker.page(query, self._names.table())
        return next(iter(rows), None)
