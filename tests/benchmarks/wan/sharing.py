"""Judge how traffic shares a thin link. Needs root. The exit code is 1 if a target is missed.

    python -m tests.benchmarks.wan.sharing
    python -m tests.benchmarks.wan.sharing mix photo --tcp cubic --bulk up --data run1

mix      a tunnel, a durable backlog and a stream at 2 Mbit/s: each gets 0.25 of the link, and together 0.85
photo    a durable message of 1.5 MB at 250 kbit/s
streams  six streams at 64 kbit/s: none reaches its timeout of 30 s
breaks   a durable message of 1.2 MB at 500 kbit/s, with a new address every 15 s: it costs at most 1.5 times its bytes

In `mix` and `photo`, both sites also make small calls. None may fail, and their median may be 1.5 times that of an echo
on a separate TCP connection, plus 0.5 s.
"""

import argparse
import json
import multiprocessing
import os
import signal
import sys
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from redis import RedisError

from rmb_peer.runtime.display.tables import print_table
from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.wan.link import obstacle
from tests.benchmarks.wan.sharing_scenarios import SCENARIOS, Verdict
from tests.benchmarks.wan.sites import START_S, two_sites

COLUMNS = ("scenario", "tcp", "bulk", "what", "measured", "target", "verdict")
ALGORITHMS, DIRECTIONS = ("cubic", "bbr"), ("up", "down")


def run(parent: Path, name: str, tcp: str, bulk: str) -> list[tuple[str, ...]]:
    """Run one scenario in new sites, and return its rows of the table."""
    scenario, profile = SCENARIOS[name]
    directory = parent / f"{name}-{tcp}-{bulk}"
    directory.mkdir(parents=True)
    try:
        with two_sites(directory, profile, START_S) as sites:
            for site in sites:
                site.use_congestion_control(tcp)
            sites.start_named_network()
            source, target = (sites.b, sites.a) if bulk == "up" else (sites.a, sites.b)
            verdicts = list(scenario(sites, source, target))
    except (BenchmarkFailed, OSError, RedisError) as error:
        verdicts = [Verdict("runs", str(error), "yes", False)]
    print(f"{directory.name}: {'; '.join(one.measured for one in verdicts)}", file=sys.stderr, flush=True)
    return [(name, tcp, bulk, one.what, one.measured, one.target, "ok" if one.met else "MISS") for one in verdicts]


def parse_flags() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("scenarios", nargs="*", metavar="SCENARIO", default=list(SCENARIOS), help="(default: all)")
    add("--tcp", nargs="+", choices=ALGORITHMS, default=ALGORITHMS, help="congestion control (default: both)")
    add("--bulk", nargs="+", choices=DIRECTIONS, default=DIRECTIONS, help="up is toward the relay (default: both)")
    add("--jobs", type=int, default=8, metavar="N", help="runs at once (default: %(default)s)")
    add("--data", type=Path, metavar="DIRECTORY", help="keep data and logs in this new directory")
    add("--json", action="store_true", help="print the rows as JSON")
    flags = parser.parse_args()
    if not set(flags.scenarios) <= set(SCENARIOS):
        parser.error(f"the scenarios are {', '.join(SCENARIOS)}")
    if flags.jobs < 1:
        parser.error("--jobs must be at least 1")
    if flags.data and flags.data.exists():
        parser.error(f"{flags.data} exists: --data needs a new directory")
    if obstacle():
        parser.error(obstacle())
    return flags


def main() -> int:
    flags = parse_flags()
    with TemporaryDirectory(prefix="rmb-wan-") as temporary:
        runs = product([Path(flags.data or temporary).absolute()], flags.scenarios, flags.tcp, flags.bulk)
        with multiprocessing.get_context("fork").Pool(flags.jobs, os.setpgrp, maxtasksperchild=1) as pool:
            rows = [row for rows in pool.starmap(run, runs, chunksize=1) for row in rows]
    if flags.json:
        print(json.dumps([dict(zip(COLUMNS, row, strict=True)) for row in rows]))
    else:
        print_table(COLUMNS, rows, ())
    return int(any(row[-1] != "ok" for row in rows))


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM):  # the pool passes on SIGTERM, and each run then ends its sites
        signal.signal(number, lambda *_: sys.exit(130))
    sys.exit(main())
