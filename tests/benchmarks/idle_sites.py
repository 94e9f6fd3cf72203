"""A relay's memory for each idle site of a named network, before and after a burst of requests.

    python -m tests.benchmarks.idle_sites [--sites 100] [--tls off]

The sites are real gateways, which all run in this process. The first five are not counted, so that the figures leave
out what the relay allocates only once.
"""

import argparse
import asyncio
import json
import os
from base64 import b64encode
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from redis.asyncio import Redis

from relay import cli
from rmb_peer.commands import join
from rmb_peer.commands.run import load_gateway
from rmb_peer.gateway.app import Gateway
from rmb_peer.queues import keys
from rmb_peer.runtime.processes.open_files import raise_open_files
from tests.benchmarks.machine import descriptors, resident_bytes
from tests.benchmarks.readme_network import Machine, ReadmeNetwork
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.waiting import until

UNCOUNTED = 5
SETTLE_S = 20
"""A gateway has closed its unused HTTP connections by then."""


async def start_site(stack: AsyncExitStack, folder: Path, relay: Machine) -> Gateway:
    invited = await run_here(cli.main, "invite", "--for", folder.name, "--once", "--data", str(relay.data))
    joined = await run_here(join.main, invited.out.decode().strip(), "--folder", str(folder))
    assert joined.code == 0, invited.err + joined.err
    gateway = Gateway(*load_gateway({"config": folder / "gateway.toml", "http": f"127.0.0.1:{server_port()}"}, None))
    task = asyncio.create_task(gateway.run())
    stack.push_async_callback(asyncio.wait, [task])
    stack.callback(gateway.stop)
    await until(lambda: gateway.twin or (task.done() and task.result()))
    return gateway


async def call(gateway: Gateway, count: int, size_bytes: int) -> None:
    request = {"cmd": "rmb.version", "dst": "site-0", "json": b64encode(os.urandom(size_bytes)).decode(), "ret": "r"}
    async with Redis.from_url(gateway.redis_url, socket_timeout=None) as redis:
        await redis.lpush(keys.LOCAL_REQUESTS, *[json.dumps(request)] * count)
        for _ in range(count):
            assert not (error := json.loads((await redis.brpop("r"))[1])["err"]), error


async def settled(relay: Machine) -> dict[str, float]:
    await asyncio.sleep(SETTLE_S)
    return {
        "relay KiB": resident_bytes(relay.program.pid) / 1024,
        "Redis KiB": resident_bytes(relay.redis_pid) / 1024,
        "KiB of data in Redis": await relay.stored_bytes() / 1024,
        "descriptors": descriptors(relay.program.pid),
    }


async def measure(folder: Path, count: int, tls: str) -> None:
    async with AsyncExitStack() as stack:
        relay = await ReadmeNetwork(stack, folder).start_relay("--tls", tls)
        sites = []
        for number in range(UNCOUNTED + count):
            if number == UNCOUNTED:
                print(f"with {UNCOUNTED} sites: {(before := await settled(relay))}", flush=True)
            sites.append(await start_site(stack, folder / f"site-{number}", relay))
            await call(sites[-1], 1, 100)

        async def show(stage: str) -> None:
            each = {name: round((now - before[name]) / count, 1) for name, now in (await settled(relay)).items()}
            print(f"per site, {stage}: {each}", flush=True)

        await show("idle")
        for site in sites[UNCOUNTED:]:
            await call(site, 20, 15_000)
        await show("after each has sent 400 kB in turn")
        await asyncio.gather(*(call(site, 20, 15_000) for site in sites[UNCOUNTED:]))
        await show("after all have sent that at once")
        for site in sites:
            site.stop()  # together, because each one takes a moment


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sites", type=int, default=100)
    parser.add_argument("--tls", choices=("own", "off"), default="own")
    flags = parser.parse_args()
    raise_open_files()
    with TemporaryDirectory(prefix="rmb-bench-") as temporary:
        asyncio.run(measure(Path(temporary), flags.sites, flags.tls))
