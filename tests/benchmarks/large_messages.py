"""The rate of large durable messages and publications on loopback, compared with another installation.

    python -m tests.benchmarks.large_messages --baseline VENV/bin/python

Each has a relay and two sites, and they take turns. A ratio is the median of the ratios of adjacent runs. The exit code
is 1 unless all keep 90 %.
"""

import argparse
import asyncio
import base64
import json
import os
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from rmb_peer.durable.keys import AWAITED_DEADLINES
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.queues import keys
from tests.support.ports import server_port
from tests.support.programs import GatewayProgram, RelayProgram, Site, new_secret, request_json, running
from tests.support.waiting import until

LOADS = [("durable", 200_000, 60), ("durable", 3_000_000, 6), ("topic", 1_000_000, 12)]
"""The kind, size and number of the messages of one run."""

RATE_SHARE_MIN = 0.9
LIST = "msgbus.photo"


async def two_sites(stack: AsyncExitStack, folder: Path, pythons: list[str]) -> list[Site]:
    """Start a relay, a sender and a subscribed receiver, with one interpreter for each."""

    async def start(program, python):
        program._python = python
        program._env["PYTHONSAFEPATH"] = "1"  # or the baseline would import this tree
        return await stack.enter_async_context(running(program))

    relay = await start(RelayProgram(folder / "relay"), pythons[0])
    sites = []
    for name, python in zip("ab", pythons[1:], strict=True):
        store = await EmbeddedValkey.start(folder / name, port=server_port())
        stack.push_async_callback(store.stop)
        gateway = await start(GatewayProgram([relay.url], store.url, new_secret()), python)
        await gateway.connected()
        sites.append(Site(gateway, store))
        stack.push_async_callback(sites[-1].close)
    await sites[1].redis.lpush(keys.SUBSCRIPTIONS, json.dumps({"ver": 1, "top": "t", "ret": LIST, "exp": 3600}))
    async with asyncio.timeout(60):
        while not await sites[1].redis.brpop(LIST, 2):
            await sites[0].redis.lpush(keys.PUBLICATIONS, json.dumps({"ver": 1, "top": "t", "dat": ""}))
    return sites


async def megabytes_per_s(sender: Site, receiver: Site, kind: str, size_bytes: int, count: int) -> float:
    durable = json.loads(request_json(receiver.twin, cmd="photo", one_way=True, keep=3600, exp=600))
    name, fields = (keys.LOCAL_REQUESTS, durable) if kind == "durable" else (keys.PUBLICATIONS, {"top": "t"})
    payloads = (base64.b64encode(os.urandom(size_bytes)).decode() for _ in range(count))
    entries = [json.dumps(fields | {"ver": 1, "dat": payload}) for payload in payloads]
    began_s = time.monotonic()
    await sender.redis.lpush(name, *entries)
    arrived = []
    while len(arrived) < count:
        _, entry = await receiver.redis.brpop(LIST, 60)
        if len(entry) > size_bytes:
            arrived.append(entry)
    seconds = time.monotonic() - began_s
    for entry in arrived if kind == "durable" else ():
        await receiver.respond(json.loads(entry))
    await until(lambda: sender.redis.exists(AWAITED_DEADLINES), equals=0)
    return count * size_bytes / 1e6 / seconds


async def main(baseline: str, rounds: int) -> int:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rmb-bench-")))
        pairs = await asyncio.gather(
            *(two_sites(stack, folder / str(n), [one] * 3) for n, one in enumerate((baseline, sys.executable)))
        )
        ratios = []
        for load in LOADS:
            runs = [[await megabytes_per_s(*pair, *load) for pair in pairs] for _ in range(rounds + 1)][1:]
            spread = sorted(new / old for old, new in runs)
            ratios.append(median(spread))
            old, new = map(median, zip(*runs, strict=True))
            figures = (
                f"{old:.1f} MB/s before, {new:.1f} now; ratio {ratios[-1]:.2f} ({spread[0]:.2f} to {spread[-1]:.2f})"
            )
            print(f"{load[0]}, {load[1]:,} bytes: {figures}", flush=True)
    return int(min(ratios) < RATE_SHARE_MIN)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", required=True, help="the Python of the other installation")
    parser.add_argument("--rounds", type=int, default=7, help="for each load (default: %(default)s)")
    sys.exit(asyncio.run(main(**vars(parser.parse_args()))))
