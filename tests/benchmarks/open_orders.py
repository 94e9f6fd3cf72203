"""How long `where` takes beside many waiting orders, through the SDK and the shell.

python -m tests.benchmarks.open_orders [--waiting 300000]
"""

import argparse
import asyncio
import sys
from contextlib import aclosing
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory

from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.queues import keys
from rmb_peer.sdk import Client
from tests.benchmarks.backlog import Gateways, seconds
from tests.benchmarks.helper import BenchmarkFailed
from tests.faults.backlogs.gateway_rows import DURABLE, submit
from tests.support.processes import run_peer

LOOKUP_S_MAX = 0.05
LATER = "SDK: a later key, the slowest of 20"


async def measure(system: Gateways, waiting: int) -> dict[str, float]:
    site = system.folder / "shop"
    chance = Random(1)
    key = f"order-{(number := str(chance.randrange(waiting)))}"

    async def look_up() -> None:
        key = f"order-{chance.randrange(waiting)}"
        if [(row.key, row.state) async for row in client.where(key)] != [(key, "waiting")]:
            raise BenchmarkFailed(f"{key} has no row")

    async def list_rows(count: int) -> None:
        async with aclosing(client.where()) as rows:
            for _ in range(count):
                await anext(rows)

    async def shell(*words: str) -> None:
        if key.encode() not in (ended := await run_peer("where", *words, "--config", str(site))).out:
            raise BenchmarkFailed(f"`where` does not show the order: {ended}")

    async with system.programs.stack, Client(url_in(site / "store")) as client:
        await system.set_up()
        await system.stop(system.absent)
        for start in range(0, waiting, 10_000):
            numbers = range(start, min(waiting, start + 10_000))
            await submit(site, keys.LOCAL_REQUESTS, [DURABLE | {"json": n, "key": f"order-{n}"} for n in numbers])
        return {
            "SDK: the first key": await seconds(look_up()),
            "SDK: a later key, median": median(later := [await seconds(look_up()) for _ in range(20)]),
            LATER: max(later),
            "SDK: the first 1,000 open rows": await seconds(list_rows(min(waiting, 1000))),
            "SDK: the first 20,000": await seconds(list_rows(min(waiting, 20_000))),
            "where --key KEY": await seconds(shell("--key", key)),
            "where KEY": await seconds(shell(key)),
            "where NUMBER": await seconds(shell(number)),
        }


async def main(waiting: int) -> int:
    with TemporaryDirectory() as folder:
        figures = await measure(Gateways(Path(folder)), waiting)
    for name, value_s in figures.items():
        print(f"{name}: {1000 * value_s:,.0f} ms")
    return int(figures[LATER] > LOOKUP_S_MAX)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--waiting", type=int, default=300_000)
    sys.exit(asyncio.run(main(**vars(parser.parse_args()))))
