"""The rows, and the sizes of their backlogs. tests/faults/README.md names the counts that each full size exceeds."""

import asyncio
import time
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from tests.faults.backlogs import gateway_rows, nats_rows, px_rows
from tests.faults.backlogs.row import Row

AT_ONCE = 4


class Sized(NamedTuple):
    row: type[Row]
    small: int
    full: int


ROWS = {
    "px-pipe": Sized(px_rows.Pipe, 1200, 70_000),
    "retries": Sized(gateway_rows.Retries, 800, 54_000),
    "remaphore": Sized(nats_rows.Signals, 500, 10_500),
    "px-named-pipe": Sized(px_rows.NamedPipe, 1200, 70_000),
    "px-file": Sized(px_rows.File, 1200, 70_000),
    "durable": Sized(gateway_rows.Durable, 2500, 54_000),
    "scheduled": Sized(gateway_rows.Scheduled, 800, 24_900),
    "topics": Sized(gateway_rows.Topics, 11_000, 70_000),
    "ordered-list": Sized(gateway_rows.OrderedList, 1200, 70_000),
    "limited-queue": Sized(nats_rows.LimitedQueue, 1200, 10_500),
    "bridged-queue": Sized(nats_rows.BridgedQueue, 1200, 105_000),
    "bridged-log": Sized(nats_rows.BridgedLog, 1200, 105_000),
    "px-socket": Sized(px_rows.Socket, 1200, 70_000),
    "px-tail": Sized(px_rows.Tail, 1200, 70_000),
}
"""Several run at once, so the slowest come early: the reader of `px-pipe` needs a minute to empty its pipe.

Only one of the first rows has gateways, because the fork server saves a program's imports only after one has ended.
"""


async def check(name: str, folder: Path, turns: asyncio.Semaphore, *, is_small: bool) -> list[str]:
    """Run a row in a new directory below `folder`. Print its outcome, and return what went wrong."""
    row, small, full = ROWS[name]
    count, restarts_at = (small, [0]) if is_small else (full, [0, 0.5])
    (folder / name).mkdir(parents=True)
    async with turns:
        began_s = time.monotonic()
        failures = await row(folder / name).run(count, restarts_at)
    outcome = "; ".join(failures) or "passed"
    print(f"{name}, {count:,} messages, {time.monotonic() - began_s:.0f} s: {outcome}", flush=True)
    return failures


async def failed_rows(
    names: Iterable[str], folder: Path, *, is_small: bool, at_once: int = AT_ONCE
) -> dict[str, list[str]]:
    """Run these rows, and return the failures by row."""
    turns = asyncio.Semaphore(at_once)
    async with asyncio.TaskGroup() as group:
        tasks = {name: group.create_task(check(name, folder, turns, is_small=is_small)) for name in names}
    return {name: task.result() for name, task in tasks.items() if task.result()}
