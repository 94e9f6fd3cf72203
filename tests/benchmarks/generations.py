"""Measures what `supersede` costs a sender whose receiver is offline: time, Redis memory, and the time of a backup.

    python -m tests.benchmarks.generations

Each message has a new key. For the memory and the backup, a million copies of one generation are written to Redis.
"""

import asyncio
import os
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from rmb_peer.durable import keys
from tests.support.gateways import request_json
from tests.support.processes import run_peer
from tests.support.programs import Site, network
from tests.support.waiting import until

COUNTS = 2_000, 8_000, 32_000
GENERATIONS = 1_000_000
BATCH = 10_000


async def supersede(sender: Site, twin: int, count: int) -> float:
    """Push this many messages at once, and return the seconds until the gateway has accepted them."""
    expected = await sender.redis.hlen(keys.GENERATIONS) + count
    fields = {"keep": 86400, "one_way": {"supersede": True}}
    requests = [request_json(twin, key=f"visit-{count}-{number}", **fields) for number in range(count)]
    began_s = time.monotonic()
    await sender.redis.lpush("msgbus.system.local", *requests)
    await until(lambda: sender.redis.hlen(keys.GENERATIONS), equals=expected, pause_s=0.01)
    return time.monotonic() - began_s


async def fill(sender: Site) -> None:
    [(field, deadline_s)] = await sender.redis.zrange(keys.GENERATION_DEADLINES, 0, 0, withscores=True)
    generation = await sender.redis.hget(keys.GENERATIONS, field)
    before = (await sender.redis.info("memory"))["used_memory"]
    for _ in range(GENERATIONS // BATCH):
        fields = [field[:-8] + os.urandom(8) for _ in range(BATCH)]
        await sender.redis.hset(keys.GENERATIONS, mapping=dict.fromkeys(fields, generation))
        await sender.redis.zadd(keys.GENERATION_DEADLINES, dict.fromkeys(fields, deadline_s))
    grown = (await sender.redis.info("memory"))["used_memory"] - before
    print(f"{GENERATIONS:,} generations: {grown / GENERATIONS:.0f} B each")


async def back_up(sender: Site, file: Path) -> None:
    began_s = time.monotonic()
    backup = asyncio.create_task(run_peer("backup", str(file), "--redis", sender.store.url))
    pause_s = 0.0
    while not backup.done():
        sent_s = time.monotonic()
        await sender.redis.set("probe", 1)
        pause_s = max(pause_s, time.monotonic() - sent_s)
        await asyncio.sleep(0.01)
    assert backup.result().code == 0, backup.result()
    size_mb = (await asyncio.to_thread(file.stat)).st_size / 1e6
    print(f"backup: {time.monotonic() - began_s:.1f} s, writes paused for {pause_s:.1f} s, {size_mb:.0f} MB")


async def measure(folder: Path) -> None:
    async with network(folder, (), (), ()) as net:
        sender, receiver, empty = net.sites
        await receiver.gateway.stop()
        for count in COUNTS:
            print(f"{count:,} messages: {await supersede(sender, receiver.twin, count):.1f} s")
        await supersede(empty, receiver.twin, 1)
        await fill(empty)
        await back_up(empty, folder / "gateway.backup")


if __name__ == "__main__":
    with TemporaryDirectory() as name:
        asyncio.run(measure(Path(name)))
