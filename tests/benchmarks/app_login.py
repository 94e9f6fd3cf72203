"""The cost of an application's login, which the gateway forwards, compared with the embedded Redis's own socket.

    python -m tests.benchmarks.app_login

Two gateways and one relay. Caller and worker both use logins, or both use sockets, with one Redis command per message.
Each ratio is the median of the ratios of adjacent runs.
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

from rmb_peer.embedded.valkey import url_in
from rmb_peer.queues import keys
from rmb_peer.runtime.tasks import end_tasks
from tests.benchmarks.machine import cpu_s
from tests.benchmarks.rounds import Case, Figures, interleave
from tests.support.gateways import request_json, response_json
from tests.support.processes import run_peer
from tests.support.programs import GatewayProgram, RelayProgram, new_secret, running

IN_FLIGHT, ROUNDS, RUN_S = (1, 16), 7, 1.0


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

    before_s, began_s = sum(cpu_s(one.pid) for one in gateways), time.monotonic()
    calls = sum(await asyncio.gather(*(call() for _ in range(in_flight))))
    used_s = sum(cpu_s(one.pid) for one in gateways) - before_s
    return {"calls per s": calls / (time.monotonic() - began_s), "gateway CPU µs per call": used_s / calls * 1e6}


async def main() -> None:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        relay = await stack.enter_async_context(running(RelayProgram(folder / "relay")))
        sites = [folder / name for name in "ab"]
        gateways = [GatewayProgram([relay.url], "embedded:socket", new_secret(), "--data", str(one)) for one in sites]
        await asyncio.gather(*(stack.enter_async_context(running(gateway)) for gateway in gateways))
        logins = [(await run_peer("app", "add", "shop", "--data", str(one))).out.decode().strip() for one in sites]
        runs = {}
        for way, urls in (("socket", map(url_in, sites)), ("login", logins)):
            caller, worker = [await stack.enter_async_context(Redis.from_url(url, socket_timeout=None)) for url in urls]
            workers = [asyncio.create_task(echo(worker, way)) for _ in range(max(IN_FLIGHT))]
            stack.push_async_callback(end_tasks, workers)
            runs[way] = partial(measure, caller, way, gateways)
            await runs[way](max(IN_FLIGHT))  # opens the connections
        for count in IN_FLIGHT:
            direct, login = cases = [Case(f"{count} in flight", way, partial(run, count)) for way, run in runs.items()]
            await interleave(cases, ROUNDS, lambda _: None)
            for name, value in direct.figures().items():
                ratios = [new[name] / old[name] for old, new in zip(direct.seen, login.seen, strict=True)]
                print(
                    f"{direct.group}, {name}: socket {value:.0f}, login {login.figures()[name]:.0f}, "
                    f"ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                )


if __name__ == "__main__":
    asyncio.run(main())
