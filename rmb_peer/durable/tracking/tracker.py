"""One page of the response to a query."""

import time
from collections.abc import Mapping
from contextlib import aclosing

from rmb_peer.durable.tracking.latest import LatestVersions
from rmb_peer.durable.tracking.places import Places
from rmb_peer.durable.tracking.rows import for_people
from rmb_peer.queues.codec.tracking import Query, Row

PAGE_S_MAX = 0.5
"""Seconds after which a page ends, even if it has no row yet."""


class Tracker:
    """Selects the rows of a query."""

    def __init__(self, places: Places, latest: LatestVersions) -> None:
        self._places = places
        self._latest = latest

    async def page(self, query: Query, names: Mapping[int, str]) -> tuple[list[Row], str | None]:
        """Return some rows, and the `after` of the next page; `None` at the end. `names` has those of twins."""
        name_of = {str(twin): name for twin, name in names.items()}
        given = set(map(str, query.sites))
        sites = given.union(*(pair for pair in name_of.items() if not given.isdisjoint(pair)))
        if query.key:
            steps = self._latest.steps(query.after, query.key.encode(), sites, name_of)
        else:
            steps = self._places.steps(query.after, query.wanted_states, sites)
        now_s = time.time()
        end_s = time.monotonic() + PAGE_S_MAX
        rows = []
        async with aclosing(steps):
            async for position, row in steps:
                if row and (not sites or row.site in sites) and query.selects(row, now_s):
                    row = for_people(row, name_of)
                    rows.append(row._replace(key=query.key or row.key))
                if len(rows) == query.limit or time.monotonic() > end_s:
                    return rows, position
        return rows, None
