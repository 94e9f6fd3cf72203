"""Each feature through each interface, as a ratio to a baseline of the same run.

    python -m tests.benchmarks.interfaces
    python -m tests.benchmarks.interfaces --quick 'files|Java'

Times are milliseconds per operation: on the clock, and of the processor for all programs together. A ratio is the
median of the rounds' ratios. A number in a row's name says how many operations run at once.

The S3 server is 20 ms away, there and back, and so is the relay in the group `distant`. The libraries call Python
handlers through the drivers of tests/clients, and are skipped if their toolchain is missing. The exit code is 1 if a
row fails or has a wrong result.
"""

import argparse
import asyncio
import json
import os
import re
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import median

from tests.benchmarks.interfaces.rig import Network, Rig, Skipped
from tests.benchmarks.interfaces.rows import GROUPS, Row
from tests.benchmarks.progress import Told, progress
from tests.benchmarks.rounds import Case, Figures, interleave, runs, with_ratios

ROW_S_MAX = 300
"""It includes the first build of a library."""

COLUMNS = ("clock_ms", "cpu_ms", "clock_ms_ratio", "cpu_ms_ratio")


def selected(pattern: re.Pattern) -> dict[str, list[Row]]:
    """Return the rows whose `GROUP: NAME` matches, with their baselines."""
    groups = {}
    for group, rows in GROUPS.items():
        found = [row for row in rows if pattern.search(f"{group}: {row.name}")]
        if names := {name for row in found for name in (row.name, row.baseline)}:
            groups[group] = [row for row in rows if row.name in names]
    return groups


async def timed(rig: Rig, row: Row, duration_s: float) -> Figures:
    run = partial(row.load, rig, *row.arguments)
    if row.prepared:
        run, duration_s = await run(), 0
    count, used_s, began_s = 0, rig.network.cpu_s(os.getpid()), time.monotonic()
    while not count or time.monotonic() - began_s < duration_s:
        count += await run()
    took_s = time.monotonic() - began_s
    return {"clock_ms": 1000 * took_s / count, "cpu_ms": 1000 * (rig.network.cpu_s(os.getpid()) - used_s) / count}


async def measure(rig: Rig, rows: list[Row], rounds: int, duration_s: float, told: Told) -> list[dict]:
    """Return a line of the table for each row."""
    problems = {}

    async def attempt(row: Row, duration_s: float) -> Figures:
        if row.name not in problems:
            try:
                return await asyncio.wait_for(timed(rig, row, duration_s), ROW_S_MAX)
            except Skipped as reason:
                problems[row.name] = {"skipped": str(reason)}
            except Exception as error:  # noqa: BLE001 - the table shows it, and the other rows go on
                problems[row.name] = {"failed": repr(error)}
                print(f"{row.name}: {error!r}\n{rig.log_end()}", file=sys.stderr)
        return {}

    cases = {row.name: Case("", row.name, partial(attempt, row, duration_s), once=row.prepared) for row in rows}
    told.steps(runs(list(cases.values()), rounds))
    for row in rows:
        if not row.prepared:
            await attempt(row, 0)  # starts its programs
    await interleave(list(cases.values()), rounds, told.step)

    def figures(row: Row) -> Figures:
        seen = cases[row.name].seen
        if row.baseline and row.baseline not in problems:
            seen = list(map(with_ratios, seen, cases[row.baseline].seen))
        return {name: median(one[name] for one in seen) for name in COLUMNS if all(name in one for one in seen)}

    return [{"row": row.name, "baseline": row.baseline, **(problems.get(row.name) or figures(row))} for row in rows]


async def run(groups: dict[str, list[Row]], rounds: int, duration_s: float, told: Told) -> dict[str, list[dict]]:
    table = {}
    for distant in (False, True):
        if not (names := [name for name in groups if (name == "distant") == distant]):
            continue
        async with AsyncExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rmb-bench-")))
            network = Network(stack, folder / "net")
            await network.open(distant=distant)
            for name in names:
                told.part(name)
                async with AsyncExitStack() as programs:
                    table[name] = await measure(Rig(programs, network), groups[name], rounds, duration_s, told)
    return table


def show(table: dict[str, list[dict]]) -> None:
    """Print each baseline, and its rows indented below it."""
    for group, lines in table.items():
        print(f"\n{group.upper():40}{'clock ms':>10}{'cpu ms':>10}{'× clock':>10}{'× cpu':>10}")
        for line in lines:
            name = f"  {line['row']}" if line["baseline"] else line["row"]
            problem = "".join(f"{kind}: {line[kind]}" for kind in ("skipped", "failed") if kind in line)
            print(f"{name:40}{problem}", *(f"{line[column]:10.2f}" for column in COLUMNS if column in line), sep="")


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.interfaces",
        description=__doc__,
        epilog=f"groups: {', '.join(GROUPS)}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("rows", nargs="?", default="", help="a regular expression for `GROUP: ROW` (default: all)")
    parser.add_argument("--quick", action="store_true", help="one short round instead of three")
    parser.add_argument("--json", action="store_true", help="print the table as JSON")
    flags = parser.parse_args(arguments)
    try:
        groups = selected(re.compile(flags.rows))
    except re.error as error:
        parser.error(f"rows: {error}")
    if not groups:
        parser.error(f"no row matches {flags.rows!r}; the groups are {', '.join(GROUPS)}")
    with progress() as told:
        table = asyncio.run(run(groups, *((1, 0.05) if flags.quick else (3, 0.15)), told))
    if flags.json:
        print(json.dumps(table, indent=2))
    else:
        show(table)
    return int(any("failed" in line for lines in table.values() for line in lines))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
