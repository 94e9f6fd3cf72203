"""Memory and Redis connections of `rmb-peer tunnels` with five TCP and five HTTP services, after traffic.

    python -m tests.benchmarks.many_services

In each round, another site sends every service 20 small requests at once, and then a download of 4 MiB.
"""

import argparse
import asyncio
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from aiohttp import ClientSession, TCPConnector, web
from redis.asyncio import Redis

from rmb_peer.sdk.site_redis import site_redis
from tests.benchmarks.machine import peak_resident_bytes, resident_bytes
from tests.benchmarks.network_setup import operate, start_relay
from tests.support.ports import server_port
from tests.support.processes import run_peer
from tests.support.programs import Program, running

MIB = 2**20


async def start_site(stack, folder, relay, tables):
    invited = await operate(relay, "invite", "--for", folder.name, "--once")
    ended = await run_peer("join", invited["invitation"], "--folder", str(folder))
    assert ended.code == 0, ended.err
    with (folder / "gateway.toml").open("a") as file:
        file.write(tables)
    gateway = await stack.enter_async_context(running(Program("rmb_peer", "--config", str(folder))))
    await gateway.event("now connected")


async def start_tunnels(stack, folder, names):
    tunnels = await stack.enter_async_context(running(Program("rmb_peer", "tunnels", "--config", str(folder))))
    for name in names:
        await tunnels.event("entry is running", entry=name)
    return tunnels


async def zeros(request):
    return web.Response(body=bytes(int(request.path[1:])))


async def measure(stack, folder, rounds):
    server, port = web.ServerRunner(web.Server(zeros)), server_port()
    await server.setup()
    stack.push_async_callback(server.cleanup)
    await web.TCPSite(server, "127.0.0.1", port).start()
    offered = used = ""
    names = {}
    for number in range(10):
        own = server_port()
        offered += f'[[serve]]\ncommand = "s{number}"\nallow = ["porto"]\n'
        if number % 2:
            offered += f'tcp = "127.0.0.1:{port}"\n'
            used += f'[[forward]]\nlisten = {own}\nsite = "lisbon"\ncommand = "s{number}"\n'
        else:
            offered += f'http = "http://127.0.0.1:{port}"\n'
            used += f'[[proxy]]\nlisten = {own}\nto = "lisbon/s{number}"\n'
        names[own] = f"{'forward' if number % 2 else 'proxy'} {own}"
    relay = await start_relay(stack, folder / "relay", "--network", "acme")
    await start_site(stack, folder / "porto", relay, used)
    await start_site(stack, folder / "lisbon", relay, offered)
    redis = await stack.enter_async_context(Redis.from_url(site_redis(config=folder / "lisbon")))
    services = await start_tunnels(stack, folder / "lisbon", [f"serve s{number}" for number in range(10)])
    await start_tunnels(stack, folder / "porto", names.values())
    client = await stack.enter_async_context(ClientSession(connector=TCPConnector(force_close=True)))

    async def get(own, size):
        async with client.get(f"http://127.0.0.1:{own}/{size}") as response:
            assert (body := await response.read()) == bytes(size), body[:200]

    memory, connections = [], []
    for _ in range(rounds):
        for own in names:
            await asyncio.gather(*(get(own, 100) for _ in range(20)))
            await get(own, 4 * MIB)
        memory.append(resident_bytes(services.pid))
        connections.append(len(await redis.client_list()))
    print(f"memory: {median(memory) / MIB:.0f} MiB (target 100), peak {peak_resident_bytes(services.pid) / MIB:.0f}")
    await services.stop()
    others = len(await redis.client_list())
    print(f"Redis connections: {median(connections) - others:g} (target 30), at most {max(connections) - others}")


async def main(rounds):
    async with AsyncExitStack() as stack:
        await measure(stack, Path(stack.enter_context(tempfile.TemporaryDirectory())), rounds)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    asyncio.run(main(parser.parse_args().rounds))
