"""What an open status page costs a relay with many sites, and how soon it shows them.

    python -m tests.benchmarks.open_page [--sites 10000] [--rounds 10]

Two relays have the same sites, which exist only in Redis, and one of the relays has an open page. At each, two real
sessions pass one message back and forth. The relays take turns, for a second each.
One site, the last by name, has a problem.
"""

import argparse
import asyncio
import json
import time
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory

import aiohttp

from rmb_peer.protocol.problem_reports import END
from tests.benchmarks.machine import cpu_s, resident_bytes
from tests.benchmarks.network_setup import reached, start_direct_relay
from tests.support.fleet import add_healthy_sites
from tests.support.ports import server_port
from tests.support.relay import request
from tests.support.status_token import BEARER, TOKEN_FLAG

IDLE_S = 10


class Measured:
    """A relay, and two of its sites."""

    async def start(self, stack: AsyncExitStack, folder: Path, sites: int) -> None:
        self.admin = f"127.0.0.1:{server_port()}"
        node = await start_direct_relay(stack, folder, "--network", "acme", "--admin-listen", self.admin, TOKEN_FLAG)
        self.pid = node.program.pid
        self._members = [await node.operator.join(name) for name in ("a", "z")]
        await add_healthy_sites(node.operator, [f"shop-{number}" for number in range(sites - 2)], "shops")
        self._clients = [await stack.enter_async_context(node.operator.client(one)) for one in self._members]
        for payload in (b"problem durable_failed warning", END):
            await self._clients[1].pong(payload)

    async def is_quiet(self) -> bool:
        before_s = cpu_s(self.pid)
        await asyncio.sleep(2)
        return cpu_s(self.pid) - before_s < 0.1

    async def times_ms(self) -> list[float]:
        """Pass messages for a second, and return the time of each."""
        times, end_s = [], time.monotonic() + 1
        while (began_s := time.monotonic()) < end_s:
            source, destination = len(times) % 2, 1 - len(times) % 2
            envelope = request(self._members[source].id, self._members[destination].id, str(began_s))
            await self._clients[source].send(envelope.SerializeToString())
            assert str(began_s).encode() in await self._clients[destination].recv()
            times.append(1000 * (time.monotonic() - began_s))
        return times


async def view(admin: str, seen: dict[str, float]) -> None:
    """Keep the page open, and note how many seconds it takes to show the problem, and to count all sites."""
    began_s = time.monotonic()
    async with aiohttp.request(
        "GET", f"http://{admin}/page/events", headers=BEARER, timeout=aiohttp.ClientTimeout()
    ) as response:
        async for line in response.content:
            if b"durable_failed" in line:
                seen.setdefault("problem", round(time.monotonic() - began_s, 1))
                if b"Still reading" not in line:
                    seen.setdefault("all", round(time.monotonic() - began_s, 1))


async def compare(relays: dict[str, Measured], goes_on) -> dict[str, dict[str, float]]:
    times = {name: [] for name in relays}
    rounds = 0
    while goes_on(rounds):
        rounds += 1
        for name, relay in relays.items():
            times[name] += await relay.times_ms()
    return {
        name: {
            "per s": len(ms) // rounds,
            "median ms": round(median(ms), 2),
            "p99 ms": round(quantiles(ms, n=100)[-1], 2),
        }
        for name, ms in times.items()
    }


async def measure(folder: Path, sites: int, rounds: int) -> None:
    relays, seen = {"closed": Measured(), "open": Measured()}, {}
    async with AsyncExitStack() as stack:
        for name, relay in relays.items():
            await relay.start(stack, folder / name, sites)
            await reached(relay.is_quiet)
        viewer = asyncio.create_task(view(relays["open"].admin, seen))
        stack.callback(viewer.cancel)
        print("first reading:", json.dumps(await compare(relays, lambda _: "all" not in seen)), "shown after s:", seen)
        print("afterwards:", json.dumps(await compare(relays, lambda done: done < rounds)))
        before = {name: cpu_s(relay.pid) for name, relay in relays.items()}
        await asyncio.sleep(IDLE_S)
        for name, relay in relays.items():
            share = (cpu_s(relay.pid) - before[name]) / IDLE_S
            print(f"{name}, without messages: {share:.0%} of a core, {resident_bytes(relay.pid) >> 20} MiB")
        began_s = time.monotonic()
        async with aiohttp.request(
            "GET", f"http://{relays['open'].admin}/page/sites?name=shop-99&group=shops", headers=BEARER
        ) as found:
            rows = (await found.json())["rows"]
        print(f"the filter found {len(rows)} rows in {1000 * (time.monotonic() - began_s):.0f} ms")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sites", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=10)
    flags = parser.parse_args()
    with TemporaryDirectory(prefix="rmb-bench-") as temporary:
        asyncio.run(measure(Path(temporary), flags.sites, flags.rounds))
