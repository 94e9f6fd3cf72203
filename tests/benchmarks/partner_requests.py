"""What a request between partners costs, and how much a partner's flood slows down a network's own sites.

    python -m tests.benchmarks.partner_requests cost
    python -m tests.benchmarks.partner_requests flood

`cost` compares two partners with two relays of one network. `flood` compares the rate between two sites of one relay
without and with a process that has the key of a partner's relay, and sends over a link as fast as the relay reads.
Each round measures both cases, in alternating order. The exit code is 1 if a median misses its target.
"""

import argparse
import asyncio
import json
import os
import sys
import tempfile
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from statistics import median
from typing import NamedTuple

from redis.asyncio import Redis
from websockets.asyncio.client import connect

from relay.directory.identity import read_network
from relay.federation.identity import identity_in_store
from relay.federation.link_signature import NONCE_BYTES, sign_link
from relay.federation.signature import as_partner
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.protocol.link.link import Link
from rmb_peer.protocol.link.outcomes import IS_SAFE, SUBPROTOCOL, Window
from tests.benchmarks.end_to_end import COMMAND, RATE, Load, Route, programs_at_the_ends
from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.network_setup import Node, operate, reached, start_direct_relay
from tests.support.ports import server_port
from tests.support.processes import run_peer
from tests.support.programs import Program, running
from tests.support.relay import request

COST_MAX, RATE_MIN = 1.10, 0.8
LOAD = Load(32, 100)
FLOOD_S_MAX = 60


class Gateway(NamedTuple):
    twin: int
    pid: int
    store: EmbeddedValkey


async def start_gateway(stack: AsyncExitStack, folder: Path, relay: Node, primary: Node, *flags: str) -> Gateway:
    """Start a site that is named after its folder and uses only `relay`."""
    store = await EmbeddedValkey.start(folder / "store", port=server_port())
    stack.push_async_callback(store.stop)
    invitation = await primary.operator.invite("--for", folder.name, "--once")
    key = (await identity_in_store(relay.operator.redis)).public_key
    invitation = replace(invitation, relay=relay.operator.url, relay_key=key)
    ended = await run_peer("join", invitation.text(), "--folder", str(folder / "site"), "-r", store.url, "--json")
    assert ended.code == 0, ended.err
    site = json.loads(ended.out)
    flags = ("--config", site["config"], "--configured-relays-only", "--log-format", "json", *flags)
    program = await stack.enter_async_context(running(Program("rmb_peer", *flags)))
    connected = await program.event("now connected")
    assert relay.operator.name in str(connected), connected
    return Gateway(site["twin"], program.pid, store)


async def start_route(stack: AsyncExitStack, relays: list[Node], near: Gateway, far: Gateway) -> Route:
    """Start the programs at both ends, and warm the route up."""
    asker = await stack.enter_async_context(programs_at_the_ends(near.store, far.store, far.twin))
    pids = {
        "gateways": [near.pid, far.pid],
        "relay": [relay.program.pid for relay in relays],
        "valkeys": [near.store.pid, far.store.pid, *(relay.store_pid for relay in relays)],
    }
    route = Route(asker, pids, [], [relay.program for relay in relays])
    for _ in range(5):
        await route.run(LOAD, 2)
        if (links := await route.links()) >= 2 * (len(relays) - 1):
            return route
    raise BenchmarkFailed(f"the requests do not cross both relays over links: there are {links:g}")


async def start_partners(
    stack: AsyncExitStack, folder: Path, *flags: str, allow: str = f"purchasing@globex:{COMMAND}"
) -> tuple[Node, Node, Gateway, Gateway]:
    """Return the relays of globex and acme, and the site that each shares with the other."""
    globex, acme = await asyncio.gather(
        *(start_direct_relay(stack, folder / name, "--network", name, *flags) for name in ("globex", "acme"))
    )
    near, far = await asyncio.gather(
        start_gateway(stack, folder / "purchasing", globex, globex),
        start_gateway(stack, folder / "warehouse", acme, acme, "--allow", allow),
    )
    await operate(globex, "partner", "join", (await operate(acme, "partner", "invite", "globex"))["invitation"])
    await operate(globex, "partner", "share", "acme", "purchasing")
    await operate(acme, "partner", "share", "globex", "warehouse")

    async def is_imported() -> bool:
        return all([(await operate(one, "partner", "list"))[0]["imported"] for one in (globex, acme)])

    await reached(is_imported)
    return globex, acme, near, far


async def start_one_network(stack: AsyncExitStack, folder: Path, *flags: str) -> Route:
    first = await start_direct_relay(stack, folder / "first", "--network", "acme", *flags)
    invitation = await first.operator.invite("--relay")
    second = await start_direct_relay(stack, folder / "second", "--join", invitation.text(), *flags)
    near, far = await asyncio.gather(
        start_gateway(stack, folder / "purchasing", second, first),
        start_gateway(stack, folder / "warehouse", first, first, "--allow", f"purchasing:{COMMAND}"),
    )
    return await start_route(stack, [first, second], near, far)


async def compare(name: str, base, other, rounds: int) -> dict[str, float]:
    """Run two measurements in turns; print and return the medians of the ratios of `other` to `base`."""
    pairs = []
    for number in range(rounds):
        seen = {run: await run() for run in ((base, other) if number % 2 else (other, base))}
        pairs.append((seen[base], seen[other]))
    figures = {
        "rate": lambda seen: seen.per_s,
        "cpu_us": lambda seen: sum(seen.cpu_s.values()) * 1e6,
        **{f"{role}_us": lambda seen, role=role: seen.cpu_s[role] * 1e6 for role in pairs[0][0].cpu_s},
    }
    medians = {}
    for figure, read in figures.items():
        ratios = sorted(read(after) / read(before) for before, after in pairs)
        medians[figure], usual = median(ratios), median(read(before) for before, _ in pairs)
        print(f"{name:10} {figure:12} {medians[figure]:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f}) times {usual:.0f}")
    return medians


async def cost(folder: Path, rounds: int, seconds: float) -> bool:
    async with AsyncExitStack() as stack:
        unlimited = ("--federation-rate", RATE, "--partner-rate", "1000000")
        (globex, acme, near, far), within = await asyncio.gather(
            start_partners(stack, folder / "two", *unlimited), start_one_network(stack, folder / "one", *unlimited)
        )
        across = await start_route(stack, [globex, acme], near, far)
        ratios = await compare("partners", lambda: within.run(LOAD, seconds), lambda: across.run(LOAD, seconds), rounds)
        return ratios["cpu_us"] <= COST_MAX


async def send_flood(redis_url: str, own_name: str, other_name: str, source: str, victim: str) -> None:
    """Open a link as the relay that uses this Redis, and keep its window full. The envelopes are not signed."""
    async with Redis.from_url(redis_url) as redis:
        identity, network = await identity_in_store(redis), await read_network(redis)
    proof = sign_link(identity, own_name, other_name, os.urandom(NONCE_BYTES), time.time())
    proof = as_partner(proof, network.key, identity.public_key)
    envelope, link, numbers = (
        request(int(source), int(victim), "", payload=bytes(100)),
        Link(Window(4096, 2**26)),
        count(),
    )
    dial = connect(f"ws://{other_name}/", subprotocols=[SUBPROTOCOL], additional_headers=proof, compression=None)
    async with asyncio.timeout(FLOOD_S_MAX), dial as socket:
        print("connected", flush=True)
        while True:
            while link.has_room(1000):
                envelope.uid = f"{os.getpid()}-{next(numbers)}"
                link.put(None, envelope.SerializeToString())
            while (frame := link.take_frame()) is not None:
                await socket.send(frame)
            for number, _ in link.received(await socket.recv()).envelopes:
                link.settle(number, IS_SAFE)


@asynccontextmanager
async def flooding(*words: object):
    command = (sys.executable, "-m", __spec__.name, "flood", "--send", *map(str, words))
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    try:
        assert await process.stdout.readline(), "the flood did not start"
        yield
        assert process.returncode is None, "the flood ended early"
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


async def flood(folder: Path, rounds: int, seconds: float) -> bool:
    async with AsyncExitStack() as stack:
        globex, acme, guest, warehouse = await start_partners(stack, folder)
        shop = await start_gateway(stack, folder / "shop", acme, acme)
        route, rates = await start_route(stack, [acme], shop, warehouse), []
        for name, victim in (("not shared", shop), ("shared", warehouse)):

            async def flooded(victim=victim):
                link = (globex.operator.redis_url, globex.operator.name, acme.operator.name)
                async with flooding(*link, guest.twin, victim.twin):
                    return await route.run(LOAD, seconds)

            rates.append((await compare(name, lambda: route.run(LOAD, seconds), flooded, rounds))["rate"])
        return min(rates) >= RATE_MIN


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=("cost", "flood"))
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=5, help="of each measurement")
    parser.add_argument("--send", nargs=5, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.send:
        return asyncio.run(send_flood(*options.send))
    with tempfile.TemporaryDirectory(prefix="rmb-bench-") as folder:
        measure = cost if options.what == "cost" else flood
        return int(not asyncio.run(measure(Path(folder), options.rounds, options.seconds)))


if __name__ == "__main__":
    sys.exit(main())
