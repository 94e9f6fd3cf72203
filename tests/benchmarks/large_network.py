"""What one change costs in a small and in a large named network, and what it costs to load the directory.

    python -m tests.benchmarks.large_network
    python -m tests.benchmarks.large_network --sites 100 2000 --rounds 3

Each network has a primary, a second relay, and a gateway with a rule for a group that all sites are in. Those sites
have entries, but no twin records. Both networks get each change at the same time. Processor time includes Valkey's,
and the idle work during at least two seconds, which the row `nothing` shows. Bytes are those of the long polls.

The exit code is 1 if a change costs twice as much in the large network.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from relay.directory.identity import read_network
from relay.directory.store import PAGE, DirectoryStore
from relay.directory.writer import DirectoryWriter
from rmb_peer.protocol.directory.facts import NEW_ID_MIN, PRIMARY_PLACE, Membership, Site, fact_of
from tests.benchmarks.machine import cpu_s, resident_bytes
from tests.benchmarks.network_setup import Node, Passed, join_gateway, reached, start_relay

CHANGES = ("nothing", "join", "group change", "removal")
WINDOW_S = 2.0
QUIET_S, QUIET_BYTES = 5.0, 20_000
GROWTH_MAX = 2.0


def used_s(node: Node) -> float:
    """Return the processor time of a process and its Valkey."""
    return cpu_s(node.program.pid) + cpu_s(node.store_pid)


def _is_of_gateway(passed: Passed) -> bool:
    return b"/changes" in passed.head and b"shops" in passed.head


class Network:
    """One network, and its figures."""

    def __init__(self, sites: int) -> None:
        self.sites = sites
        self.loading: dict[str, dict[str, float]] = {}
        self.costs: defaultdict[str, defaultdict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        self.nodes: dict[str, Node] = {}

    async def start(self, stack: AsyncExitStack, folder: Path) -> None:
        """Fill the primary's directory, and measure how the second relay and the gateway load it."""
        primary = await start_relay(stack, folder / "primary", "--network", "acme", "--tls", "off")
        self._operator, self._directory = primary.operator, DirectoryStore(primary.operator.redis)
        gateway = await join_gateway(stack, folder / "gateway", primary, "--allow", "@shops:stock.*")
        await self._fill()
        print(f"{self.sites} sites: the directory is filled", file=sys.stderr)
        self.nodes = {"primary": primary, "gateway": gateway}
        await asyncio.gather(self._load_relay(stack, folder / "second"), self._load_gateway(stack, gateway))
        await reached(self._is_quiet)  # the primary reads the second relay's feed, which repeats every entry

    async def _load_relay(self, stack: AsyncExitStack, folder: Path) -> None:
        invitation, began_s = await self._operator.invite("--relay"), time.monotonic()
        second = self.nodes["second relay"] = await start_relay(stack, folder, "--join", invitation.text(), "--tls=off")
        self._copy = DirectoryStore(second.operator.redis)
        await reached(self._is_copied)
        self._note_loading("second relay", second, began_s, 0.0)

    async def _load_gateway(self, stack: AsyncExitStack, gateway: Node) -> None:
        for name in ("gateway", "restarted gateway"):
            if gateway.program.runs:
                await gateway.program.stop()
            began_s, before_s = time.monotonic(), cpu_s(gateway.store_pid)
            await gateway.program.start()
            stack.push_async_callback(gateway.program.stop)
            await reached(lambda since_s=began_s: self._gateway_polls(since_s))
            self._note_loading(name, gateway, began_s, before_s)
        await gateway.program.event("now connected")

    async def _fill(self) -> None:
        (primary,) = map(fact_of, await self._directory.get([PRIMARY_PLACE]))
        writer = DirectoryWriter(self._directory, await read_network(self._operator.redis), primary.relay)
        for start in range(0, self.sites, PAGE // 2):
            ids = range(NEW_ID_MIN + start, NEW_ID_MIN + min(start + PAGE // 2, self.sites))
            sites = (Site(one, one.to_bytes(32), f"shop-{one}") for one in ids)
            await writer.add(*sites, *(Membership(one, "shops") for one in ids))

    async def _is_copied(self) -> bool:
        return await self._copy.digests() == await self._directory.digests()

    async def _is_quiet(self) -> bool:
        return sum(one.size for one in self._passed(time.monotonic() - QUIET_S)) < QUIET_BYTES

    def _passed(self, since_s: float):
        wires = (node.wire for node in self.nodes.values() if node.wire)
        return [one for wire in wires for one in wire.passed if one.at_s >= since_s and b"/registry/" in one.head]

    async def _gateway_polls(self, since_s: float) -> bool:
        """Return whether the gateway has begun a poll for its group, which it does only with a current copy."""
        return any(one.is_request and _is_of_gateway(one) for one in self._passed(since_s))

    def _note_loading(self, name: str, node: Node, began_s: float, before_s: float) -> None:
        self.loading[name] = {
            "s": round(time.monotonic() - began_s, 1),
            "cpu_s": round(used_s(node) - before_s, 1),
            "resident_mib": round(resident_bytes(node.program.pid) / 2**20),
            "redis_resident_mib": round(resident_bytes(node.store_pid) / 2**20),
        }
        print(f"{self.sites} sites, {name}: {self.loading[name]}", file=sys.stderr)

    async def measure(self, change: str, name: str, turn: asyncio.Lock) -> None:
        """Make one change to the site `name`, and note what it costs until all have it."""
        async with turn:
            began_s, before = time.monotonic(), {role: used_s(node) for role, node in self.nodes.items()}
            command_s = time.process_time()
            if change == "join":
                await self._operator.join(name, "shops")
            elif change != "nothing":
                words = ("remove", name) if change == "removal" else ("group", "remove", "shops", name)
                code, _, errors = await self._operator.command(*words)
                assert code == 0, errors
            command_s = time.process_time() - command_s
        await asyncio.sleep(began_s + WINDOW_S - time.monotonic())
        if change != "nothing":
            await reached(lambda: self._gateway_polls(began_s))
            await reached(self._is_copied)
        costs = self.costs[change]
        for role, node in self.nodes.items():
            costs[f"{role} ms"].append(1000 * (used_s(node) - before[role]))
        costs["command ms"].append(1000 * command_s)
        passed = self._passed(began_s)
        costs["gateway bytes"].append(sum(one.size for one in passed if _is_of_gateway(one)))
        costs["relay bytes"].append(sum(one.size for one in passed if b"copy=1" in one.head))

    def medians(self) -> dict[str, dict[str, float]]:
        """Return the median of each cost, by change."""
        return {
            change: {what: round(median(found), 1) for what, found in costs.items()}
            for change, costs in self.costs.items()
        }


async def run(folder: Path, sizes: list[int], rounds: int) -> list[Network]:
    """Start a network of each size, and measure each change `rounds` times."""
    networks, turn = list(map(Network, sizes)), asyncio.Lock()
    async with AsyncExitStack() as stack:
        await asyncio.gather(*(network.start(stack, folder / str(network.sites)) for network in networks))
        for number in range(rounds):
            for change in CHANGES:
                await asyncio.gather(*(network.measure(change, f"new-{number}", turn) for network in networks))
    return networks


def main() -> int:
    """Run as the arguments say, and print the figures as JSON."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.large_network",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--sites", type=int, nargs=2, default=[1000, 100_000], help="(default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="medians of N (default: %(default)s)")
    flags = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="rmb-bench-") as folder:
        networks = asyncio.run(run(Path(folder), flags.sites, flags.rounds))
    print(json.dumps({one.sites: {"loading": one.loading, **one.medians()} for one in networks}, indent=2))
    small, large = (one.medians() for one in networks)
    grown = [
        f"{change}: {what}"
        for change in CHANGES[1:]
        for what, cost in small[change].items()
        if large[change][what] >= GROWTH_MAX * cost
    ]
    if grown:
        print(f"grows with the network: {', '.join(grown)}", file=sys.stderr)
    return int(bool(grown))


if __name__ == "__main__":
    sys.exit(main())
