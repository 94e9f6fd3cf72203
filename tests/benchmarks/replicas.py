"""The cost of `--redis-replicas 1`: two gateways, each on a Redis with one replica, and one relay.

    python -m tests.benchmarks.replicas

Only the gateways wait for replicas. Processor times are sums over both sites, for a request with its response.
"""

import asyncio
import json
import statistics
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from rmb_peer.queues import keys
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.benchmarks.machine import cpu_s
from tests.support.gateways import request_json, response_json
from tests.support.programs import GatewayProgram, RelayProgram, new_secret, running
from tests.support.replicated import HOST, Replicated, replicated

LOADS = ((1, 500), (500, 20))
"""Requests in flight, and rounds."""


async def echo(redis: Any) -> None:
    while True:
        _, found = await redis.blmpop(0, 1, "msgbus.test.echo", direction="RIGHT", count=500)
        await redis.lpush(keys.LOCAL_REPLIES, *(response_json(json.loads(raw)) for raw in found))


async def round_trip_s(redis: Any, twin: int, count: int) -> float:
    began_s = time.monotonic()
    await redis.lpush(keys.LOCAL_REQUESTS, *[request_json(twin)] * count)
    while count:
        count -= len((await redis.blmpop(60, 1, "my-ret", direction="RIGHT", count=count))[1])
    return time.monotonic() - began_s


async def totals(gateways: list[GatewayProgram], groups: list[Replicated]) -> tuple[float, float, int]:
    """Return the processor seconds of the gateways and of the primaries, and the number of WAIT commands."""
    infos = [await group.primary.client.info("everything") for group in groups]
    return (
        sum(cpu_s(gateway.pid) for gateway in gateways),
        sum(info["used_cpu_sys"] + info["used_cpu_user"] for info in infos),
        sum(info["cmdstat_wait"]["calls"] for info in infos),
    )


async def measure(folder: Path, replicas: int) -> None:
    async with AsyncExitStack() as stack:
        groups = [await stack.enter_async_context(replicated(folder / name)) for name in "ab"]
        for group in groups:  # without the proxy
            await group.replicas[0].client.execute_command("REPLICAOF", HOST, group.primary.port)
            await group.synced()
        relay = await stack.enter_async_context(running(RelayProgram(folder / "relay")))
        flag = ("--redis-replicas", str(replicas))
        gateways = [GatewayProgram([relay.url], group.primary.url, new_secret(), *flag) for group in groups]
        await asyncio.gather(*(stack.enter_async_context(running(gateway)) for gateway in gateways))
        stack.push_async_callback(end_tasks, [asyncio.create_task(echo(groups[1].primary.client))])
        caller, twin = groups[0].primary.client, gateways[1].twin
        await round_trip_s(caller, twin, 500)
        for count, rounds in LOADS:
            before = await totals(gateways, groups)
            times_s = [await round_trip_s(caller, twin, count) for _ in range(rounds)]
            after = await totals(gateways, groups)
            gateway_s, redis_s, waits = ((new - old) / (count * rounds) for old, new in zip(before, after, strict=True))
            print(
                f"replicas {replicas}, {count} in flight: median round {statistics.median(times_s) * 1e3:.2f} ms; per "
                f"request: gateways {gateway_s * 1e6:.0f} µs, primaries {redis_s * 1e6:.0f} µs, {waits:.2f} WAIT"
            )


async def main() -> None:
    for replicas in (0, 1):
        with tempfile.TemporaryDirectory() as folder:
            await measure(Path(folder), replicas)


if __name__ == "__main__":
    asyncio.run(main())
