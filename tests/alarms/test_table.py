"""Runs the table. The rows of one network share it, and the events of one column happen at the same time."""

import asyncio
import os
import shutil
import time
from contextlib import AsyncExitStack

import pytest

from tests.alarms.bridges import Bridges
from tests.alarms.company import task_of
from tests.alarms.gateways import Gateways
from tests.alarms.prometheus import SCRAPE_S
from tests.alarms.table import BRIDGE_ROWS, COLUMNS, GATEWAY_ROWS, Loud
from tests.support.stepped.stories import clock, eventually, story

pytestmark = pytest.mark.release

ENDS_S = 120
LACKS_PROMTOOL = not shutil.which("promtool") and not os.environ.get("REQUIRE_TOOLCHAINS")
NETWORKS = {"gateways": (Gateways, GATEWAY_ROWS), "bridges": (Bridges, BRIDGE_ROWS)}
FIRST_FAILURE = list(COLUMNS).index("dead worker")
HALVES = {"ordinary events": list(COLUMNS)[:FIRST_FAILURE], "failures": list(COLUMNS)[FIRST_FAILURE:]}
"""Two shorter stories, because one of all columns comes near the limit of a story."""


def test_every_cell_is_filled():
    for row in (GATEWAY_ROWS | BRIDGE_ROWS).values():
        assert row.keys() == COLUMNS.keys()


@pytest.mark.skipif(LACKS_PROMTOOL, reason="no promtool: see .ci/toolchains")
@pytest.mark.parametrize("half", HALVES)
@pytest.mark.parametrize("name", NETWORKS)
@story
async def test_only_real_failures_wake_somebody_once_and_until_they_end(network, name, half):
    kind, rows = NETWORKS[name]
    company, faults = kind(network), []
    await company.start()
    clock().is_coarse = True
    await works(company)
    async with task_of(company.prometheus.run()):
        await asyncio.sleep(SCRAPE_S)
        for column in HALVES[half]:
            if cells := dict.fromkeys(row[column] for row in rows.values() if not isinstance(row[column], str)):
                faults += await run_column(company, column, cells)
    faults += company.prometheus.unmet(network.folder)
    assert not faults, "\n".join(faults)


async def works(company):
    since_s = time.time()
    await eventually(lambda: company.broken_since(since_s), equals=[])


async def run_column(company, column, cells):
    """Record the column's alerts, and return the checks that have failed at unaffected sites."""
    prometheus, began, failed = company.prometheus, company.prometheus.now, {}
    alerts = {(cell.site, cell.service) for cell in cells if isinstance(cell, Loud)}

    async def check():
        while True:
            for site in {site for cell in cells for site in cell.unaffected}:
                failed.update({(site, problem.code): problem.cause for problem in company.failed_check(site)})
            await asyncio.sleep(SCRAPE_S)

    async with task_of(check()):
        async with AsyncExitStack() as events:
            for cell in cells:
                await events.enter_async_context(getattr(company, cell.event)())
            await asyncio.sleep(COLUMNS[column])
            if alerts:
                prometheus.expect(f"{column}: loud to the end", prometheus.now, alerts)
        await works(company)
        await asyncio.sleep(min(company.worked_s.values()) + ENDS_S - time.time())
    prometheus.expect(f"{column}: {'loud' if alerts else 'quiet'}", began, alerts)
    prometheus.expect(f"{column}: it ends", prometheus.now, ())
    return [f"{column}: the check of {site} fails with {code}: {cause}" for (site, code), cause in failed.items()]
