"""What a relay costs with more processes, shards and sessions, in Redis commands and CPU time.

Counts and CPU time do not depend on how many cores the machine has. Pairs of sessions send envelopes of 500 B with one
in flight each ("live"), or one in all, so that nothing is batched ("lone"). With several processes, each of them goes
from one process to another. What the servers do without traffic is measured first, and subtracted.

A machine's speed drifts, so every round is repeated at once on a reference relay with one process and one Redis. A
"ratio" is the median of the relay's CPU time as a multiple of that one's. The exit code is 1 if a limit is exceeded.
"""

import argparse
import asyncio
import json
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

from rmb_peer.runtime.display.tables import print_table
from rmb_peer.runtime.processes.open_files import raise_open_files
from tests.benchmarks.scale_out_setup import Cost, Setup, setup, write_registry
from tests.support.lean_processes import keep_bytecode

LIVE_COMMANDS_MAX = 2.0
SHARE_MAX = 1.5
NONE = 0.1
"""A count per envelope, session and second, or poll below this is noise: periodic work that the subtraction missed."""

GROWTH_MAX = {"live_commands": 1.5, "stored_commands": 1.5, "lone_ratio": 1.5, "live_ratio": 2.0, "live_redis_us": 3.0}
"""Compared with the first row that also has one or several processes, and one or several shards.

The CPU time of live traffic gets more tolerance: the same traffic makes smaller batches on more processes and shards.
"""

STORED_SHARE = 0.1
"""Of the envelopes, in the traffic by which the shards' shares are judged."""

SETTLE_TRIES = 5
_US = 1e6


@dataclass(frozen=True, slots=True)
class Load:
    """How much each row measures."""

    sessions: Sequence[int] = (1000, 10_000)
    pairs: int = 100
    rounds: int = 5
    live_each: int = 10
    lone_each: int = 2
    stored: int = 1000
    polls: int = 900
    idle_s: float = 5.0


@dataclass(frozen=True, slots=True)
class Row:
    """Costs per envelope, per idle session and second, and per poll of the registry's feed.

    Attributes:
        bus: publications between the shards per envelope.
        share: commands of the busiest shard, as a multiple of the mean.
    """

    processes: int
    shards: int
    sessions: int
    live_commands: float
    live_redis_us: float
    live_relay_us: float
    live_ratio: float
    lone_commands: float
    lone_ratio: float
    stored_commands: float
    stored_redis_us: float
    stored_relay_us: float
    bus: float
    share: float
    idle_commands: float
    idle_relay_us: float
    poll_commands: float

    @property
    def name(self) -> str:
        return f"{self.processes} processes, {self.shards} shards, {self.sessions} sessions"


class _Rounds(NamedTuple):
    """The medians of several rounds, per envelope."""

    cost: Cost
    relay_s: float
    redis_s: float
    ratio: float


def violations(rows: Sequence[Row]) -> Iterator[str]:
    limits = {"live_commands": LIVE_COMMANDS_MAX, "lone_commands": LIVE_COMMANDS_MAX + NONE, "share": SHARE_MAX}
    limits |= dict.fromkeys(("bus", "idle_commands", "poll_commands"), NONE)
    first: dict[tuple[bool, bool], Row] = {}
    for row in rows:
        base = first.setdefault((row.processes > 1, row.shards > 1), row)
        for name, limit in limits.items():
            if getattr(row, name) > limit:
                yield f"{row.name}: {name} is {getattr(row, name):.2f}, above {limit:g}"
        for name, factor in GROWTH_MAX.items():
            value, earlier = getattr(row, name), getattr(base, name)
            if value > factor * max(earlier, 10 if name.endswith("_us") else 1):
                yield f"{row.name}: {name} grew from {earlier:.2f} to {value:.2f}"


async def _poll_cost(folder: Path, shards: int, load: Load) -> Cost:
    """Only a hosted registry has a feed. One process serves a poll, however many there are."""
    async with setup(folder, 1, shards, "hosted") as relay:
        await relay.poll_feed(1)
        background = await relay.cost(asyncio.sleep(2))
        return (await relay.cost(relay.poll_feed(load.polls))).without(background).per(load.polls)


async def _settled(relay: Setup, window_s: float) -> Cost:
    """Return the cost of a window without traffic, once the work that follows a start or new sessions is over."""
    earlier = await relay.cost(asyncio.sleep(window_s))
    for _ in range(SETTLE_TRIES):
        later = await relay.cost(asyncio.sleep(window_s))
        if all(
            max(both) <= 1.5 * min(both)
            for both in ((earlier.relay_s, later.relay_s), (earlier.commands, later.commands))
        ):
            break
        earlier = later
    return later


async def _rounds(
    relay: Setup, reference: Setup, send: Callable[[Setup], Awaitable[int]], background: Cost, count: int
) -> _Rounds:
    """Measure `send`, which returns its number of envelopes, on both relays in turn."""
    envelopes, _ = await send(relay), await send(reference)  # the first envelope of a pair also looks up its receiver
    costs, ratios = [], []
    for _ in range(count):
        costs.append(cost := (await relay.cost(send(relay))).without(background).per(envelopes))
        ratios.append(cost.relay_s / (await reference.cost(send(reference))).per(envelopes).relay_s)
    middle = sorted(costs, key=lambda cost: cost.commands)[count // 2]  # the janitor may run during one round
    return _Rounds(middle, median(one.relay_s for one in costs), median(one.redis_s for one in costs), median(ratios))


async def _rows(
    folder: Path, processes: int, shards: int, registry: str, load: Load, poll: Cost, reference: Setup
) -> AsyncIterator[Row]:
    async with setup(folder, processes, shards, registry) as relay:
        empty = await _settled(relay, 2)
        await relay.add_pairs(load.pairs)
        connected, offline = 2 * load.pairs, max(load.sessions) + 1
        for sessions in load.sessions:
            await relay.add_idle(range(connected + 1, sessions + 1))
            connected = sessions
            background = await _settled(relay, load.idle_s)
            idle = background.without(empty).per(background.wall_s * sessions)
            live = await _rounds(relay, reference, lambda one: one.send_live(load.live_each), background, load.rounds)
            lone = await _rounds(relay, reference, lambda one: one.send_lone(load.lone_each), background, load.rounds)
            stored = await relay.cost(relay.send_stored(range(offline, offline + load.stored)))
            stored = stored.without(background).per(load.stored)
            mixed = live.cost.plus(live.cost, -STORED_SHARE).plus(stored, STORED_SHARE)
            yield Row(
                processes, shards, sessions,
                live.cost.commands, live.redis_s * _US, live.relay_s * _US, live.ratio,
                lone.cost.commands, lone.ratio,
                stored.commands, stored.redis_s * _US, stored.relay_s * _US,
                mixed.bus, max(mixed.by_shard) * shards / mixed.commands,
                idle.commands, idle.relay_s * _US, poll.commands,
            )  # fmt: skip
            offline += load.stored
        await relay.leave()


async def run(
    folder: Path,
    processes: Sequence[int],
    shards: Sequence[int],
    load: Load,
    show: Callable[[Row], None] = lambda _: None,
) -> list[Row]:
    """Measure every combination, and pass each row to `show` when it is complete."""
    raise_open_files()
    keep_bytecode()
    registry = f"file:{folder / 'twins.json'}"
    write_registry(folder / "twins.json", max(load.sessions) + load.stored * len(load.sessions))
    polls = {count: await _poll_cost(folder / f"feed-{count}", count, load) for count in shards}
    rows = []
    async with setup(folder / "reference", 1, 1, registry) as reference:
        await reference.add_pairs(load.pairs)
        for some, count in product(processes, shards):
            async for row in _rows(folder / f"{some}-{count}", some, count, registry, load, polls[count], reference):
                rows.append(row)
                show(row)
    return rows


def _numbers(text: str) -> list[int]:
    numbers = sorted({int(word) for word in text.split(",")})
    if numbers[0] < 1:
        raise ValueError(text)
    return numbers


def _print(rows: Sequence[Row]) -> None:
    names = list(asdict(rows[0]))
    digits = [0 if name.endswith("_us") and name != "idle_relay_us" else 2 for name in names]
    cells = [[f"{round(v, d) + 0:g}" for v, d in zip(asdict(row).values(), digits, strict=True)] for row in rows]
    print_table(names, cells, numbers=set(range(len(names))))


def main() -> int:
    """Run as the arguments say, and print the figures and the verdict."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.scale_out",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    for name, default in (("processes", "1,2,4"), ("shards", "1,3,6"), ("sessions", "1000,10000")):
        parser.add_argument(f"--{name}", type=_numbers, default=default, metavar="N,...", help="(default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="the figures as JSON")
    flags = parser.parse_args()
    load = Load(flags.sessions)
    if flags.sessions[0] < 4 * load.pairs:
        parser.error(f"--sessions must be at least {4 * load.pairs}: {2 * load.pairs} of them send and receive")
    with tempfile.TemporaryDirectory(prefix="rmb-bench-") as folder:
        work = run(Path(folder), flags.processes, flags.shards, load, lambda row: print(row, file=sys.stderr))
        rows = asyncio.run(work)
    found = list(violations(rows))
    if flags.json:
        print(json.dumps({"rows": [asdict(row) for row in rows], "violations": found}, indent=1))
    else:
        _print(rows)
        print("", *found or ["All limits hold."], sep="\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
