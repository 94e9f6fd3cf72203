"""The traffic of an idle gateway in a named network, and at relays that only require tickets.

    python -m tests.benchmarks.idle_network

All run at once, in real time. The figures are TCP payload, without TLS and packet headers. The exit code is 1 if the
named network needs 5 % more than either of the others.
"""

import argparse
import asyncio
import json
import re
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from itertools import pairwise
from pathlib import Path

from tests.benchmarks.network_setup import Passed, join_gateway, start_relay
from tests.support.programs import running

GROWTH_MAX = 1.05
STARTUP_S = 20.0
SETUPS = {
    "public": (("--admission", "ticket"), ()),
    "members": (("--admission", "ticket", "--registry-read", "members"), ()),
    "named": (("--network", "acme", "--tls", "off"), ("--allow", "@shops:stock.*")),
}


def bytes_per_hour(passed: list[Passed], seconds: float) -> dict[str, int]:
    """Return the rate for each path. What repeats is measured over whole periods, so that their phase has no effect."""
    by_path = defaultdict(list)
    for one in passed:
        by_path[re.sub(r"\d{2,}", "N", re.split(r"[ ?]", one.head.decode("latin-1") + " ")[1])].append(one)
    rates = {}
    for path, events in by_path.items():
        starts = [now.at_s for before, now in pairwise(events) if now.is_request and now.at_s - before.at_s > 1]
        if len(starts) > 1:
            rate = sum(one.size for one in events if starts[0] <= one.at_s < starts[-1]) / (starts[-1] - starts[0])
        else:
            rate = sum(one.size for one in events) / seconds
        rates[path] = round(3600 * rate)
    return rates


async def run(folder: Path, seconds: float) -> dict[str, dict[str, int]]:
    """Return the bytes per hour of each setup, by path; `/` is the WebSocket."""
    async with AsyncExitStack() as stack:
        wires = {}

        async def start(name: str, relay_flags: tuple[str, ...], gateway_flags: tuple[str, ...]) -> None:
            relay = await start_relay(stack, folder / name / "relay", *relay_flags)
            gateway = await join_gateway(stack, folder / name / "gateway", relay, *gateway_flags)
            await stack.enter_async_context(running(gateway.program))
            await gateway.program.event("now connected")
            wires[name] = relay.wire

        await asyncio.gather(*(start(name, *flags) for name, flags in SETUPS.items()))
        from_s = time.monotonic() + STARTUP_S
        await asyncio.sleep(STARTUP_S + seconds)
        return {
            name: bytes_per_hour([one for one in wire.passed if one.at_s >= from_s], seconds)
            for name, wire in wires.items()
        }


def main() -> int:
    """Run as the arguments say, and print the figures as JSON."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.idle_network",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seconds", type=float, default=630.0, metavar="S", help="(default: %(default)s)")
    with tempfile.TemporaryDirectory(prefix="rmb-bench-") as folder:
        rates = asyncio.run(run(Path(folder), parser.parse_args().seconds))
    ratios = {name: round(sum(rates["named"].values()) / sum(rate.values()), 3) for name, rate in rates.items()}
    print(json.dumps({"bytes_per_hour": rates, "named_over": ratios}, indent=2))
    return int(max(ratios.values()) >= GROWTH_MAX)


if __name__ == "__main__":
    sys.exit(main())
