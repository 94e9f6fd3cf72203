"""The cost of an application's login, which the gateway forwards, compared with the embedded Redis's own port.

    python -m tests.benchmarks.app_login

Two gateways and one relay. Caller and worker both use logins, or both use ports, with one Redis command per message.
Each ratio is the median of the ratios of adjacent runs. Processor time and memory include the gateways' children.
The burst is a batch of requests that are pushed at once. Meanwhile, one connection keeps counting the responses.
"""

import asyncio
import json
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from redis.asyncio import Redis

from rmb_peer.queues import keys
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.network.ports import free_port
from tests.benchmarks.machine import children, cpu_s, resident_bytes
from tests.benchmarks.rounds import Case, Figures, interleave
from tests.support.gateways import request_json, response_json
from tests.support.processes import run_peer
from tests.support.programs import GatewayProgram, RelayProgram, new_secret, running

IN_FLIGHT = (1, 16, 64)
ROUNDS = 7
RUN_S = 1.0
BURST = 8000


def processes(gateways: list[GatewayProgram]) -> list[int]:
    return [pid for gateway in gateways for pid in (gateway.pid, *children(gateway.pid))]


async def echo(redis: Any, way: str) -> None:
    while True:
        _, raw = await redis.brpop(keys.command_list(way))
        await redis.lpush(keys.LOCAL_REPLIES, response_json(json.loads(raw)))


async def measure(redis: Any, way: str, gateways: list[GatewayProgram], in_flight: int) -> Figures:
    request = json.dumps(json.loads(request_json(gateways[1].twin)) | {"cmd": way, "ret": "responses"})

    async def call() -> int:
        count = 0
        while time.monotonic() < began_s + RUN_S:
            await redis.lpush(keys.LOCAL_REQUESTS, request)
            _, raw = await redis.brpop("responses", 30)
            assert not json.loads(raw).get("err"), raw
            count += 1
        return count

    before_s = sum(map(cpu_s, processes(gateways)))
    began_s = time.monotonic()
    calls = sum(await asyncio.gather(*(call() for _ in range(in_flight))))
    used_s = sum(map(cpu_s, processes(gateways))) - before_s
    return {"calls per s": calls / (time.monotonic() - began_s), "CPU µs per call": used_s / calls * 1e6}


async def share_during_burst(redis: Any, twin: int) -> float:
    """Return the rate of a connection's commands until a burst is answered, as a share of their idle rate."""

    async def rate(limit_s: float) -> float:
        began_s = time.monotonic()
        count = 1
        while await redis.llen("burst") < BURST and time.monotonic() < began_s + limit_s:
            count += 1
        return count / (time.monotonic() - began_s)

    idle = await rate(RUN_S)
    await redis.lpush(keys.LOCAL_REQUESTS, *[request_json(twin, cmd="rmb.version", ret="burst")] * BURST)
    busy = await rate(60)
    errors = [json.loads(raw).get("err") for raw in await redis.rpop("burst", BURST)]
    assert errors == [None] * BURST, (len(errors), next(filter(None, errors), None))
    return busy / idle


async def main() -> None:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        relay = await stack.enter_async_context(running(RelayProgram(folder / "relay")))
        sites = [folder / name for name in "ab"]
        ports = [free_port() for _ in sites]
        gateways = [
            GatewayProgram([relay.url], f"embedded:{port}", new_secret(), "--data", str(site))
            for site, port in zip(sites, ports, strict=True)
        ]
        await asyncio.gather(*(stack.enter_async_context(running(gateway)) for gateway in gateways))
        before = sum(map(resident_bytes, processes(gateways)))
        logins = [(await run_peer("app", "add", "shop", "--data", str(one))).out.decode().strip() for one in sites]
        added = sum(map(resident_bytes, processes(gateways))) - before
        print(f"an idle site: {added / len(sites) / 2**20:.1f} MiB more with a login")
        runs = {}
        bursts = {}
        for way, urls in (("port", [f"redis://127.0.0.1:{port}" for port in ports]), ("login", logins)):
            caller, worker = [await stack.enter_async_context(Redis.from_url(url, socket_timeout=None)) for url in urls]
            workers = [asyncio.create_task(echo(worker, way)) for _ in range(max(IN_FLIGHT))]
            stack.push_async_callback(end_tasks, workers)
            runs[way] = partial(measure, caller, way, gateways)
            bursts[way] = partial(share_during_burst, caller, gateways[1].twin)
            await runs[way](max(IN_FLIGHT))  # opens the connections
        for count in IN_FLIGHT:
            direct, login = cases = [Case(f"{count} in flight", way, partial(run, count)) for way, run in runs.items()]
            await interleave(cases, ROUNDS, lambda _: None)
            for name, value in direct.figures().items():
                ratios = [new[name] / old[name] for old, new in zip(direct.seen, login.seen, strict=True)]
                print(
                    f"{direct.group}, {name}: port {value:.0f}, login {login.figures()[name]:.0f}, "
                    f"ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                )
        for way, burst in bursts.items():
            shares = [await burst() for _ in range(3)]
            print(f"commands during a burst, {way}: {median(shares):.2f} of their idle rate")


if __name__ == "__main__":
    asyncio.run(main())
