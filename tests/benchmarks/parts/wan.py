"""Two sites joined by an emulated wide-area link; the scenarios are in `tests.benchmarks.wan`."""

import json
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from tests.benchmarks.helper import BenchmarkFailed, helper
from tests.benchmarks.parts.part import Part
from tests.benchmarks.rounds import Case, Figures
from tests.benchmarks.settings import WAN_SCENARIOS, Settings
from tests.benchmarks.wan.link import obstacle


async def start(stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    """Return a case for each scenario and link. Each runs once, in new sites."""
    if obstacle():
        print(f"wan is skipped: {obstacle()}", file=sys.stderr)
        return []
    return [
        Case(group_of(name), f"{name}, {link.name}", partial(_run, name, link.name), once=True)
        for name in settings.scenarios
        for link in settings.links
    ]


def group_of(scenario: str) -> str:
    """Return the scenario's table, which its variants share."""
    return f"wan: {scenario.partition('-')[0]}"


async def _run(scenario: str, link: str) -> Figures:
    """Return no figures if the scenario fails, so that the others still run."""
    async with helper("tests.benchmarks.wan", scenario, link) as running:
        try:
            figures = json.loads(await running.line())
        except BenchmarkFailed as error:
            print(error, file=sys.stderr)
            return {}
        await running.leave()
        return figures


def estimate_s(settings: Settings) -> float:
    """All scenarios over all links."""
    return len(settings.links) * sum(WAN_SCENARIOS[name] for name in settings.scenarios)


PART = Part("wan", "two sites across slow, lossy links; runs only if named, and needs root", [start], estimate_s)
