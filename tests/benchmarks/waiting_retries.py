"""Measures calls of one command with and without 10,000 waiting retries of another, and the writes of the idle site."""

import asyncio
import json
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from rmb_peer.queues import keys
from tests.support.programs import Site, network

RETRIES = 10_000
ROUNDS = 5
ROUND_S = 3
IDLE_S = 10


async def give_back_all(sender: Site, receiver: Site) -> None:
    script = receiver.redis.register_script(await receiver.redis.get(keys.WORKER_SCRIPT))
    lease = keys.lease_list("w", "1", "x")
    error = json.dumps({"err": {"code": 503, "message": "no database"}})
    for _ in range(RETRIES):
        await sender.push(receiver.twin, cmd="x", keep=86400, one_way=True)
    await script([lease], ["renew", 3600])
    for _ in range(RETRIES):
        request = await receiver.redis.brpoplpush("msgbus.x", lease, 60)
        assert await script([lease], ["retry", request, error, 3600]) == 1


async def calls_per_s(sender: Site, receiver: Site) -> float:
    """Call for one round. The short lifetime makes the gateway search the retries as often."""
    count = 0
    until_s = time.monotonic() + ROUND_S
    while time.monotonic() < until_s:
        await sender.push(receiver.twin, exp=ROUND_S)
        count += (await sender.pop())["err"] is None
    return count / ROUND_S


async def idle_bytes(place: Site) -> int:
    before = await place.redis.info("persistence")
    await asyncio.sleep(IDLE_S)
    return int((await place.redis.info("persistence"))["aof_current_size"] - before["aof_current_size"])


async def measure(folder: Path) -> None:
    async with network(folder, (), (), ()) as net:
        sender, empty, loaded = net.sites
        await give_back_all(sender, loaded)
        await asyncio.sleep(IDLE_S)
        print("idle bytes without and with retries:", *await asyncio.gather(idle_bytes(empty), idle_bytes(loaded)))
        empty.serve("test.echo")
        loaded.serve("test.echo")
        ratios = [await calls_per_s(sender, loaded) / await calls_per_s(sender, empty) for _ in range(ROUNDS)]
        print(f"calls with retries / without: {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    with TemporaryDirectory() as name:
        asyncio.run(measure(Path(name)))
