"""The Node library, compared with that of 0.7.0 or the Node examples of 0.6.0, which come from git.

    python -m tests.benchmarks.node_library [--release 0.6.0]

Both take turns on the same gateways, with application logins and equally many handlers. Each ratio is the median of the
ratios of adjacent runs. The exit code is 1 if a target is missed.
"""

import argparse
import asyncio
import sys
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from tests.benchmarks.helper import output_of
from tests.benchmarks.node_programs import WORKERS, NodePrograms
from tests.benchmarks.parts.main import NODE_LOADS, Load, Route, measure_requests
from tests.benchmarks.readme_network import ReadmeNetwork
from tests.support.processes import ROOT

RELEASES = {"0.6.0": ("dd79a1e3", "examples/node"), "0.7.0": ("b9b11fc1", "examples/node", "clients/node")}
TARGETS = {"0.6.0": dict.fromkeys(NODE_LOADS, 1.0) | {"64 at once": 1.5}, "0.7.0": dict.fromkeys(NODE_LOADS, 0.95)}
"""Lowest ratios of the rates."""

RUN_S = 1.0
SETTLE_S = 0.2
FIGURES = {
    "per_s": "calls per second",
    "cpu_us": "processor µs per call",
    "gateways_us": "  gateways",
    "valkeys_us": "  Redis",
    "relay_us": "  relay",
    "programs_us": "  Node",
}


async def released_examples(folder: Path, release: str) -> Path:
    archive = str(folder / "examples.tar")
    await output_of("git archive", "git", "-C", str(ROOT), "archive", "-o", archive, *RELEASES[release])
    await output_of("tar", "tar", "-xf", archive, "-C", str(folder))
    return folder / "examples"


async def compare(routes: list[Route], load: Load, rounds: int) -> float:
    """Print the figures of both routes, and return the ratio of their rates."""
    runs = [[await measure_requests(*route, *load, RUN_S, SETTLE_S) for route in routes] for _ in range(rounds + 1)]
    del runs[0]  # the warm-up
    ratios = {name: sorted(new[name] / old[name] for old, new in runs) for name in FIGURES}
    for name, label in FIGURES.items():
        old, new = (median(run[name] for run in side) for side in zip(*runs, strict=True))
        spread = f"{ratios[name][0]:.2f} to {ratios[name][-1]:.2f}"
        print(f"  {label:<26}{old:>8.0f}{new:>9.0f}{median(ratios[name]):>7.2f} ({spread})")
    return median(ratios["per_s"])


async def main(release: str, handlers: int, rounds: int) -> int:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        network = ReadmeNetwork(stack, folder / "network")
        await network.start()
        urls = await network.add_logins()
        routes = []
        for name, examples in (("old", await released_examples(folder, release)), ("new", ROOT / "examples")):
            programs = NodePrograms(stack, folder / name)
            await programs.install(examples)
            routes.append((network, *await programs.start(f"bench.{name}", *urls, handlers)))
        for route in routes:  # single calls are too few for Node to compile its code
            await measure_requests(*route, *NODE_LOADS["64 at once"], 2 * RUN_S, SETTLE_S)
        missed = []
        for name, load in NODE_LOADS.items():
            print(f"{name:<28}{release:>8}      now  ratio", flush=True)
            if await compare(routes, load, rounds) < TARGETS[release][name]:
                missed.append(name)
    print(f"targets missed: {'; '.join(missed)}" if missed else "all targets hold")
    return int(bool(missed))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", choices=RELEASES, default="0.7.0", help="to compare with (default: %(default)s)")
    parser.add_argument("--handlers", type=int, default=WORKERS, help="of each worker process (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7, help="for each load (default: %(default)s)")
    sys.exit(asyncio.run(main(**vars(parser.parse_args()))))
