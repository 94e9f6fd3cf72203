"""Processor time of SDK calls, as a ratio to the SDK of another installation, through the same gateways.

    python -m tests.benchmarks.sdk_load --baseline VENV/bin/python

One program calls with 100 B at one site, and serves with 16 workers at the other. The installations take turns.
"""

import argparse
import asyncio
import os
import sys
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from tests.benchmarks.machine import children, cpu_s
from tests.benchmarks.many_services import start_site
from tests.benchmarks.network_setup import start_relay
from tests.support.processes import background

PROGRAM = """
import asyncio, sys, time
from rmb_peer.sdk import Client, Service

async def main(in_flight, calls):
    service = Service(config="lisbon")

    @service.command("echo", concurrency=16)
    async def echo(request):
        return request.payload

    async def call(count):
        for _ in range(count):
            assert (await client.call("lisbon", "echo", bytes(100))).payload == bytes(100)

    serving = asyncio.create_task(service.serve())
    async with Client(config="porto") as client:
        await call(20)
        began_s = time.process_time()
        await asyncio.gather(*(call(calls // in_flight) for _ in range(in_flight)))
        print(time.process_time() - began_s)
    service.stop()
    await serving

asyncio.run(main(*map(int, sys.argv[1:])))
"""


def descendants_cpu_s(pid):
    return sum(cpu_s(child) + descendants_cpu_s(child) for child in children(pid))


async def measure(python, folder, *load):
    """Return the processor time of the program, and that with gateways, relay and Redis."""
    before_s = descendants_cpu_s(os.getpid())
    process = await asyncio.create_subprocess_exec(
        python, "-I", "-c", PROGRAM, *map(str, load), cwd=folder, stdout=asyncio.subprocess.PIPE
    )
    async with background(process):
        own_s = float((await process.communicate())[0])
    return own_s, own_s + descendants_cpu_s(os.getpid()) - before_s


async def main(baseline, rounds, calls):
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        relay = await start_relay(stack, folder / "relay", "--network", "acme")
        for name in ("porto", "lisbon"):
            await start_site(stack, folder / name, relay, "")
        for load in ((256, calls), (1, calls // 10)):
            pairs = [[await measure(one, folder, *load) for one in (sys.executable, baseline)] for _ in range(rounds)]
            own, total = (median(new[at] / old[at] for new, old in pairs) for at in (0, 1))
            print(f"{load[0]} in flight: SDK {own:.2f}, all processes {total:.2f}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", required=True, help="the Python of the other installation")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--calls", type=int, default=4096, help="per round; a multiple of 256")
    asyncio.run(main(**vars(parser.parse_args())))
