"""Processor time of a new connection with a GET of 100 bytes, through `forward` and `serve --tcp`, and `ssh -L`.

    python -m tests.benchmarks.new_connections [--rounds 5] [--connections 500] [--at-once 1]

The sites have joined a named network, and all settings are the defaults. The relay and the three Redis servers are
counted; the client and the server are not. The rounds alternate between the two ways.
"""

import argparse
import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from tests.benchmarks.machine import cpu_s
from tests.benchmarks.network_setup import join_gateway, start_direct_relay
from tests.benchmarks.tcp_connections import download_s, server
from tests.benchmarks.tunnels import ssh_tunnel
from tests.support.ports import server_port
from tests.support.programs import Program, running


async def named_sites(stack, folder, port):
    """Return the local port that leads to `port`, and the ids of all processes."""
    relay, own_port = await start_direct_relay(stack, folder / "relay", "--network", "acme"), server_port()
    pids = {"relay": relay.program.pid, "relay Redis": relay.store_pid}
    for name, words, text in (
        ("lisbon", ("serve", "x", "--tcp", f"127.0.0.1:{port}"), "serving"),
        ("ghent", ("forward", str(own_port), "lisbon", "x"), "listening"),
    ):
        site = await join_gateway(stack, folder / name, relay, name=name)
        program = Program("rmb_peer", *words, "--config", str(folder / name / "site" / "gateway.toml"))
        for one, ready in ((site.program, "gateway runs"), (program, text)):
            await stack.enter_async_context(running(one))
            await one.event(ready)
        pids |= {name: site.program.pid, f"{name} Redis": site.store_pid, words[0]: program.pid}
    return own_port, pids


def used_ms(port, pids, count, at_once):
    before = {name: cpu_s(pid) for name, pid in pids.items()}
    with ThreadPoolExecutor(at_once) as clients:
        list(clients.map(lambda _: download_s(("127.0.0.1", port), 100), range(count)))
    return {name: (cpu_s(pid) - before[name]) * 1000 / count for name, pid in pids.items()}


async def measure(folder, flags):
    async with AsyncExitStack() as stack:
        port = stack.enter_context(server("127.0.0.1"))
        ways = await named_sites(stack, folder, port), stack.enter_context(ssh_tunnel(folder, "127.0.0.1", port))
        counts = (20, *[flags.connections] * flags.rounds)
        rounds = [[await asyncio.to_thread(used_ms, *way, count, flags.at_once) for way in ways] for count in counts]
    del rounds[0]  # it has exchanged the keys
    totals = [(sum(own.values()), sum(ssh.values())) for own, ssh in rounds]
    return {
        "times_ssh": round(median(own / ssh for own, ssh in totals), 1),
        "ms": [round(own, 2) for own, _ in totals],
        "ssh_ms": [round(ssh, 2) for _, ssh in totals],
        "processes": {name: round(median(own[name] for own, _ in rounds), 2) for name in rounds[0][0]},
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--connections", type=int, default=500)
    parser.add_argument("--at-once", type=int, default=1)
    with TemporaryDirectory(prefix="rmb-new-") as folder:
        print(json.dumps(asyncio.run(measure(Path(folder), parser.parse_args()))))


if __name__ == "__main__":
    main()
