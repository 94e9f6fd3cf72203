"""Measures how fast 10,000 retries that are due together are queued, and what they cost while they wait."""

import asyncio
import json
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from rmb_peer.protocol.address import Address
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import incoming_request
from tests.benchmarks.machine import cpu_s
from tests.benchmarks.waiting_retries import IDLE_S, RETRIES, calls_per_s, idle_bytes
from tests.support.programs import Site, network

LEAD_S = 3


async def add_waiting(place: Site, command: str, due_s: int, count: int = RETRIES, payload: bytes = b"x" * 200) -> None:
    now_s = int(time.time())
    async with place.redis.pipeline(transaction=False) as pipe:
        for number in range(count):
            entry = incoming_request(
                uid=str(number), source=Address(7), command=command, expiration_s=7 * 86400, payload=payload,
                tags=None, schema=None, timestamp_s=now_s,
            )  # fmt: skip
            pipe.zadd(keys.LATER, {b"0%d%06d:%d:%b" % (now_s, number, len(command), command.encode()) + entry: due_s})
        await pipe.execute()


async def release(place: Site, command: str, count: int = RETRIES, payload: bytes = b"x" * 200) -> None:
    due_s = int(time.time()) + LEAD_S
    await add_waiting(place, command, due_s, count, payload)
    await asyncio.sleep(due_s - time.time())
    late_s = []
    pause_s = 0.0
    while not late_s or await place.redis.zcount(keys.LATER, due_s, due_s):
        await asyncio.sleep(0.02)
        began_s = time.time()
        if await place.redis.llen(keys.command_list(command)):
            late_s.append(time.time() - due_s)
        pause_s = max(pause_s, time.time() - began_s)
    print(f"{command}: first after {late_s[0]:.1f} s, last after {late_s[-1]:.1f} s, slowest reply {pause_s:.3f} s")
    queued = await place.redis.rpop(keys.command_list(command), count + 1)
    assert [int(json.loads(entry)["ref"]) for entry in queued] == list(range(count))


async def idle_cost(place: Site) -> str:
    def used_s() -> float:
        return sum(map(cpu_s, pids))

    pids = place.gateway.pid, (await place.redis.info())["process_id"]
    before_s = used_s()
    written = await idle_bytes(place)
    return f"{(used_s() - before_s) / IDLE_S:.1%} of a core, {written} bytes"


async def measure(folder: Path) -> None:
    async def keep_calling() -> None:
        while True:
            await calls_per_s(sender, receiver)

    async with network(folder, (), ()) as net:
        sender, receiver = net.sites
        await release(receiver, "idle")
        await release(receiver, "large", 40, b"x" * 1024 * 1024)
        receiver.serve("test.echo")
        calling = asyncio.create_task(keep_calling())
        await release(receiver, "busy")
        calling.cancel()
        await add_waiting(receiver, "later", int(time.time()) + 86400)
        await asyncio.sleep(IDLE_S)
        print("without and with waiting retries:", *await asyncio.gather(*map(idle_cost, net.sites)), sep="\n  ")


if __name__ == "__main__":
    with TemporaryDirectory() as name:
        asyncio.run(measure(Path(name)))
