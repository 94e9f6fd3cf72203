"""The cost of a bridge with 1,000 pairs of reader and stream, as a ratio to one with 100.

    python -m tests.benchmarks.bridge_hub [publishes] [queues] [collects]

The hub is a process with its own NATS server. It publishes logs to all shops, or a durable subject of each work queue
to each shop, or collects their logs. The shops run in this process, behind a relay. The cost covers the hub's start,
a fixed time with some messages for each pair, and no shop. A ratio above 12, or any problem, gives the exit code 1.
"""

import argparse
import asyncio
import gc
import json
import logging
import os
import sys
from contextlib import AsyncExitStack
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

import aiohttp

from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import CopyOptions, Publication
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.protocol.identity import Identity
from tests.benchmarks.machine import cpu_s, peak_resident_bytes
from tests.support.bridge_programs import running
from tests.support.nats import connected, make_stream, nats_server
from tests.support.ports import server_port
from tests.support.processes import run_peer
from tests.support.programs import new_secret
from tests.support.relay_process import RelayProcess
from tests.support.standby_bridges import BridgeProcess

ROLES = ("publishes", "queues", "collects")
STREAMS = [f"s{number}" for number in range(10)]
ROUNDS = 3
ROUND_S = 6
RATIO_MAX = 12
PATIENCE_S = 240


def hub_entries(role, twins):
    if role == "publishes":
        return [{"subject": f"{name}.>", "stream": name, "readers": twins} for name in STREAMS]
    return [
        {"subject": f"{name}.{twin}", "stream": name}
        | ({"readers": [twin], "durable": True} if role == "queues" else {"twin": twin})
        for name, twin in product(STREAMS, twins)
    ]


def shop_entries(role, twin):
    if role == "collects":
        return {"publish": tuple(Publication(f"{name}.{twin}", name, None) for name in STREAMS)}
    options = CopyOptions(target_subject=f"shop{twin}.>")
    return {"subscribe": (SubscriptionSettings(">", f"shop{twin}", twin=1, options=options),)}


def registry_entry(twin, secret, relay):
    identity = Identity.from_secret(secret, "sr25519", os.urandom)
    return {"id": twin, "account": identity.account.hex(), "relays": [relay], "pk": identity.public_key.hex()}


async def start_hub(stack, folder, text, http):
    (folder / "gateway.toml").write_text(text)
    port = server_port()
    words = ("-m", "rmb_peer", "bridge", "--config", "gateway.toml", "--http", f"127.0.0.1:{port}")
    with (folder / "hub.log").open("w") as log:
        process = await asyncio.create_subprocess_exec(sys.executable, *words, cwd=folder, stderr=log)
    hub = BridgeProcess(process, port, folder / "hub", http)
    stack.push_async_callback(hub.kill)
    return hub


async def count(connection, streams):
    infos = await asyncio.gather(*(connection.api(f"STREAM.INFO.{name}") for name in streams))
    return sum(info["state"]["messages"] for info in infos)


async def measure(stack, role, pairs):
    """Return the hub's costs, and the problems of all bridges."""
    folder = Path(stack.enter_context(TemporaryDirectory()))
    twins = list(range(2, 2 + pairs // len(STREAMS)))
    secrets = {twin: new_secret() for twin in (1, *twins)}
    address = f"127.0.0.1:{server_port()}"
    entries = [registry_entry(twin, secret, address) for twin, secret in secrets.items()]
    (folder / "twins.json").write_text(json.dumps({"twins": entries}))
    registry = f"file:{folder / 'twins.json'}"
    relay = await RelayProcess.start(folder / "relay", "--listen", address, "--domain", address, "--registry", registry)
    stack.push_async_callback(relay.end)
    monitor = f"127.0.0.1:{server_port()}"
    hub_nats = await stack.enter_async_context(nats_server(folder / "hub-nats", f'http: "{monitor}"'))
    shop_nats = await stack.enter_async_context(nats_server(folder / "shop-nats"))
    at_hub = await stack.enter_async_context(connected(NatsLogin((hub_nats.url,))))
    at_shops = await stack.enter_async_context(connected(NatsLogin((shop_nats.url,))))
    source, target = (at_shops, at_hub) if role == "collects" else (at_hub, at_shops)
    http = await stack.enter_async_context(aiohttp.ClientSession())

    copies = STREAMS if role == "collects" else [f"shop{twin}" for twin in twins]
    for name in STREAMS:
        await make_stream(source, name, f"{name}.>", retention="workqueue" if role == "queues" else "limits")
    for name in copies:
        await make_stream(target, name, f"{name}.>")

    (folder / "me").touch(0o600)
    (folder / "me").write_text(secrets[1])
    text = f'relay = "{relay.url}"\nregistry = "{registry}"\nmnemonic-file = "me"\nredis = "embedded"\n'
    text += f'data = "{folder / "hub"}"\n[bridge.nats]\nserver = "{hub_nats.url}"\n'
    for entry in hub_entries(role, twins):
        text += f"[[bridge.{'subscribe' if role == 'collects' else 'publish'}.subjects]]\n"
        text += "".join(f"{key} = {json.dumps(value)}\n" for key, value in entry.items())
    hub = await start_hub(stack, folder, text, http)
    shops = []
    common = {"nats": NatsLogin((shop_nats.url,)), "relays": (relay.url,), "registry": registry}
    for twin in twins:
        settings = BridgeSettings(data=folder / str(twin), **common, **shop_entries(role, twin))
        shops.append(await stack.enter_async_context(running(settings, secrets[twin])))
    stack.push_async_callback(hub.kill)
    for shop in shops:
        stack.callback(shop.stop)

    producer = await source.client()
    async with asyncio.timeout(PATIENCE_S):
        for number in range(1, ROUNDS + 1):
            for name, twin in product(STREAMS, ["all"] if role == "publishes" else twins):
                await producer.publish(f"{name}.{twin}", bytes(100))
            await asyncio.sleep(ROUND_S)
            while await count(target, copies) < number * pairs:
                assert hub.process.returncode is None, hub.log
                await asyncio.sleep(1)
    assert await count(target, copies) == ROUNDS * pairs
    async with http.get(f"http://{monitor}/varz") as response:
        costs = {"NATS requests": (await response.json())["in_msgs"]}
    costs["processor s"] = cpu_s(hub.process.pid)
    costs["peak MiB"] = peak_resident_bytes(hub.process.pid) / 2**20
    shown = await run_peer("bridge", "status", "--json", "--config", str(folder / "gateway.toml"))
    assert shown.out, shown.err
    statuses = [json.loads(shown.out), *(shop.status() for shop in shops)]
    skipped = [entry["skipped"] for status in statuses for entry in status["subscribed"] if entry["skipped"]["total"]]
    return costs, [problem for status in statuses for problem in status["problems"]] + skipped


async def compare(role, pairs):
    """Print the costs at both sizes, and return whether the target is met."""
    async with AsyncExitStack() as stack:
        small, problems = await measure(stack, role, pairs // 10)
    async with AsyncExitStack() as stack:
        large, more = await measure(stack, role, pairs)
    problems += more
    for name, cost in small.items():
        print(f"{role}: {name} {cost:.1f} and {large[name]:.1f}, ratio {large[name] / cost:.1f}")
    print(f"{role}: {len(problems)} problems", *problems[:3], flush=True)
    return not problems and all(large[name] <= RATIO_MAX * cost for name, cost in small.items())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("roles", nargs="*", default=ROLES)
    parser.add_argument("--pairs", type=int, default=1000, help="of the larger hub; a multiple of 100")
    arguments = parser.parse_args()
    if not set(arguments.roles) <= set(ROLES):
        parser.error(f"the roles are {', '.join(ROLES)}")
    gc.set_threshold(100_000)  # or the shops would be slower than the hub
    logging.disable(logging.WARNING)
    verdicts = [asyncio.run(compare(role, arguments.pairs)) for role in arguments.roles]
    sys.exit(not all(verdicts))
