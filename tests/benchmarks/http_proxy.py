"""HTTP through `rmb-peer proxy` and `rmb-peer serve --http`: the latency of a small call, and memory in a download.

    python -m tests.benchmarks.http_proxy [--rounds 15] [--mib 1024]

Latency: one request at a time with a response of 100 bytes, over the same relay and gateways, in alternating rounds.
  plain   `Client.call` to an SDK service
  http    a GET on a kept connection to the proxy, which `serve --http` forwards to an aiohttp server
  direct  the same GET straight to that server: the part of `http` that is not ours
Download: the client pauses for 5 s after the first MiB, and verifies every byte. Memory is each process's peak (VmHWM).

The exit code is 1 if `http` takes more than 1.5 times as long as `plain`, or a process exceeds 150 MiB.
"""

import argparse
import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp

from rmb_peer.sdk.client import Client
from tests.benchmarks.http_ends import BLOCK, SMALL, block
from tests.benchmarks.machine import children, cpu_s, peak_resident_bytes
from tests.support.ports import server_port
from tests.support.programs import Program, network, running

RATIO_MAX = 1.5
PEAK_MIB_MAX = 150
CALLS_PER_ROUND = 100
PAUSE_S = 5


async def latencies(
    cases: dict[str, Callable[[], Awaitable[bytes]]], pids: dict[str, int], rounds: int
) -> dict[str, Any]:
    """The median of the rounds' medians, and the CPU time that each process needs for a call."""
    medians_s: dict[str, list[float]] = {name: [] for name in cases}
    used_s = {name: dict.fromkeys(pids, 0.0) for name in cases}
    for is_warm in [False, *[True] * rounds]:
        for name, call in cases.items():
            before_s, times_s = {process: cpu_s(pid) for process, pid in pids.items()}, []
            for _ in range(CALLS_PER_ROUND):
                began_s = time.perf_counter()
                assert await call() == SMALL
                times_s.append(time.perf_counter() - began_s)
            if is_warm:
                medians_s[name].append(median(times_s))
                for process, pid in pids.items():
                    used_s[name][process] += cpu_s(pid) - before_s[process]
    return {
        "ms": {name: round(1000 * median(values), 2) for name, values in medians_s.items()},
        "ratio": round(median(a / b for a, b in zip(medians_s["http"], medians_s["plain"], strict=True)), 2),
        "cpu_us": {
            name: {process: round(1e6 * value / rounds / CALLS_PER_ROUND) for process, value in used_s[name].items()}
            for name in ("plain", "http")
        },
    }


async def download(session: aiohttp.ClientSession, url: str, mib: int, pids: dict[str, int]) -> dict[str, Any]:
    began_s = time.perf_counter()
    async with session.get(f"{url}/large/{mib}") as response:
        assert response.status == 200, await response.text()
        for number in range(mib):
            assert await response.content.readexactly(len(BLOCK)) == block(number)
            if number == 0:
                await asyncio.sleep(PAUSE_S)
    return {
        "mib_per_s": round(mib / (time.perf_counter() - began_s - PAUSE_S), 1),
        "peak_mib": {name: round(peak_resident_bytes(pid) / 2**20) for name, pid in pids.items()},
    }


async def measure(folder: Path, rounds: int, mib: int) -> dict[str, Any]:
    async with AsyncExitStack() as stack:
        net = await stack.enter_async_context(network(folder, (), ()))
        caller, callee = net.sites
        web_port, proxy_port = server_port(), server_port()
        web_url, url = f"http://127.0.0.1:{web_port}", f"http://127.0.0.1:{proxy_port}/{callee.twin}/web"
        programs = {
            "web server": Program("tests.benchmarks.http_ends", "web", str(web_port)),
            "SDK service": Program("tests.benchmarks.http_ends", "plain", callee.store.url),
            "serve": Program("rmb_peer", "serve", "web", "--http", web_url, "--redis", callee.store.url),
            "proxy": Program("rmb_peer", "proxy", "--listen", str(proxy_port), "--redis", caller.store.url),
        }
        for name, program in programs.items():
            await stack.enter_async_context(running(program))
            await program.event("listening" if name == "proxy" else "serving")
        programs |= {"relay": net.relay, "caller's gateway": caller.gateway, "service's gateway": callee.gateway}
        pids = {name: program.pid for name, program in programs.items()}
        for name, site in ("caller's Redis", caller), ("service's Redis", callee):
            pids[name] = (await site.redis.info("server"))["process_id"]
        client = await stack.enter_async_context(Client(caller.store.url))
        session = await stack.enter_async_context(aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(sock_read=60)))

        async def plain() -> bytes:
            return (await client.call(callee.twin, "plain")).payload

        async def get(base: str) -> bytes:
            async with session.get(f"{base}/small") as response:
                return await response.read()

        cases = {"plain": plain, "http": partial(get, url), "direct": partial(get, web_url)}
        figures = await latencies(cases, pids, rounds) if rounds else {}
        for name, program in programs.items():
            pids |= {f"{name}, child {number}": pid for number, pid in enumerate(children(program.pid), 1)}
        return figures | (await download(session, url, mib, pids) if mib else {})


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15, help="of 100 calls each; 0 skips the latency")
    parser.add_argument("--mib", type=int, default=1024, help="size of the download; 0 skips it")
    arguments = parser.parse_args()
    with TemporaryDirectory() as folder:
        figures = asyncio.run(measure(Path(folder), arguments.rounds, arguments.mib))
    print(json.dumps(figures, indent=1))
    peak_mib = max(figures.get("peak_mib", {}).values(), default=0)
    return int(figures.get("ratio", 0) > RATIO_MAX or peak_mib > PEAK_MIB_MAX)


if __name__ == "__main__":
    sys.exit(main())
