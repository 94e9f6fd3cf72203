"""Requests in the README's setup: with the Node library, raw lists and the SDK. Also the cost of being idle."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import median

from tests.benchmarks import sdk_programs
from tests.benchmarks.helper import BenchmarkFailed, Helper, helper, helper_command
from tests.benchmarks.machine import cpu_s, resident_bytes, written_bytes
from tests.benchmarks.node_programs import NodePrograms
from tests.benchmarks.parts.part import NETWORK_S, Part
from tests.benchmarks.parts.requests import WARM_S
from tests.benchmarks.readme_network import CALLER, RECEIVER, Machine, ReadmeNetwork
from tests.benchmarks.rounds import Case, Figures, with_ratios
from tests.benchmarks.settings import LONE, MANY, SOME, Settings
from tests.support.processes import ROOT

SMALL = "x" * 98
ROWS = [{"id": 100_000 + number, "item": "washer", "price": 0.25, "shelves": [4, 17]} for number in range(1000)]
LOADS = {"single": (LONE, SMALL), "256 in flight": (MANY, SMALL), "60 kB of JSON, 16 in flight": (SOME, ROWS)}
NODE_LOADS = {"single": (LONE, SMALL), "64 at once": (64, SMALL), "60 kB of JSON, 16 at once": (SOME, ROWS)}
STORED_LOADS = {
    "durable, single, until accepted": (LONE, "accepted"),
    "durable, single, until handled": (LONE, "handled"),
    "durable, 64 at once": (64, "accepted"),
    "calls, single": (LONE, "response"),
    "calls, 64 at once": (64, "response"),
}
SYNC_INTERVALS = {"jetstream": "2m", "synced": "always"}
"""The first is JetStream's default."""

SETTLE_S = 1.1
"""After the last response, so that postponed work counts too."""

Measure = Callable[[], Awaitable[Figures]]
Load = tuple[int, object]
Route = tuple[ReadmeNetwork, Helper, Helper]
"""A network, its service and its client."""


async def start_main(stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    networks = await _networks(stack, folder, settings)
    logins = [await network.add_logins() for network in networks]
    nodes = [NodePrograms(stack, network.folder / "node") for network in networks]
    for node, examples in zip(nodes, (ROOT / "examples", settings.baseline_examples), strict=False):
        await node.install(examples)
    cases = await _idle_cases(networks, settings.idle_s)
    routes = [
        (network, *await node.start("bench.login", *urls))
        for network, node, urls in zip(networks, nodes, logins, strict=True)
    ]
    _, port = await nodes[0].start("bench.port", *await networks[0].open_ports())
    leaf_nodes = {name: await nodes[0].start_leaf_nodes(interval) for name, interval in SYNC_INTERVALS.items()}
    nats = await nodes[0].start_nats(*leaf_nodes["jetstream"])
    for name, load in NODE_LOADS.items():
        for client in (port, nats):
            await _run_load(client, *load, min(WARM_S, settings.seconds))
        measure = await _warmed_up(routes, load, settings.seconds / 2)
        cases.append(Case("node", name, partial(_beside_others, measure, port, nats, load, settings.seconds / 2)))
    stored = [
        (network, *2 * [await node.start_stored("rmb-peer", *urls)])
        for network, node, urls in zip(networks, nodes, logins, strict=True)
    ]
    others = {name: await nodes[0].start_stored("jetstream", *urls) for name, urls in leaf_nodes.items()}
    cases += [await _stored_case(name, stored, others, settings.seconds / 3) for name in STORED_LOADS]
    raw = [(network, *await _short_form(stack, network)) for network in networks]
    return [*cases, Case("main", "raw lists, 16 in flight", await _warmed_up(raw, (SOME, SMALL), settings.seconds / 2))]


async def start_python(stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    networks = await _networks(stack, folder, settings)
    cases = []
    for way, start_programs in (("raw lists", _short_form), ("SDK", _sdk)):
        routes = [(network, *await start_programs(stack, network)) for network in networks]
        for name, load in LOADS.items():
            cases.append(Case("main", f"{way}, {name}", await _warmed_up(routes, load, settings.seconds / len(routes))))
    return cases


async def _networks(stack: AsyncExitStack, folder: Path, settings: Settings) -> list[ReadmeNetwork]:
    """Start a network, and another one for the baseline."""
    networks = [ReadmeNetwork(stack, folder / "own")]
    if settings.baseline:
        networks.append(ReadmeNetwork(stack, folder / "baseline", settings.baseline))
    for network in networks:
        await network.start()
    return networks


async def _warmed_up(routes: Sequence[Route], load: Load, seconds: float) -> Measure:
    for _, _, client in routes:
        await _run_load(client, *load, min(WARM_S, seconds))
    return partial(_in_turns, [partial(measure_requests, *route, *load, seconds) for route in routes])


async def _beside_others(measure: Measure, port: Helper, nats: Helper, load: Load, seconds: float) -> Figures:
    on_port = _speed(*await _run_load(port, *load, seconds))
    # Meanwhile, the gateways finish the work that they postponed in the run before.
    with_nats = _speed(*await _run_load(nats, *load, SETTLE_S))
    figures = await measure()
    return {
        **figures,
        "per_s_by_port": figures["per_s"] / on_port["per_s"],
        **{f"nats_{name}": value for name, value in with_nats.items()},
    }


async def _stored_case(name: str, routes: Sequence[Route], others: Mapping[str, Helper], seconds: float) -> Case:
    load = STORED_LOADS[name]
    measure = await _warmed_up(routes, load, seconds)
    for other in others.values():
        await _run_load(other, *load, min(WARM_S, seconds))

    async def beside_jetstream() -> Figures:
        figures = dict(await measure())
        for kind, other in others.items():
            figures[f"{kind}_per_s"] = _speed(*await _run_load(other, *load, seconds))["per_s"]
        return figures

    return Case("stored", name, beside_jetstream)


async def _short_form(stack: AsyncExitStack, network: ReadmeNetwork) -> list[Helper]:
    near, far = (network.machines[name].redis.get_connection_kwargs()["path"] for name in (CALLER, RECEIVER))
    return [
        await stack.enter_async_context(helper("tests.benchmarks.programs", *words))
        for words in (("answer-short", far, "bench.short"), ("ask-short", near, "bench.short", RECEIVER))
    ]


async def _sdk(stack: AsyncExitStack, network: ReadmeNetwork) -> list[Helper]:
    near, far = (str(network.folder / name) for name in (CALLER, RECEIVER))
    program = (network.python, sdk_programs.__file__)
    return [
        await stack.enter_async_context(helper_command(f"SDK {words[0]}", *program, *words, env=network.env))
        for words in (("answer", far, "bench.sdk"), ("ask", near, "bench.sdk", RECEIVER))
    ]


async def _in_turns(turns: Sequence[Measure]) -> Figures:
    return with_ratios(*[await measure() for measure in turns])


async def _run_load(client: Helper, in_flight: int, value: object, seconds: float) -> tuple[float, list[float]]:
    seen = await client.tell(in_flight=in_flight, value=value, duration_s=seconds)
    if seen.get("errors"):
        raise BenchmarkFailed(f"{seen['errors_count']} requests failed: {seen['errors']}")
    return seen["took_s"], seen["latencies_s"]


async def measure_requests(
    network: ReadmeNetwork,
    service: Helper,
    client: Helper,
    in_flight: int,
    value: object,
    seconds: float,
    settle_s: float = SETTLE_S,
) -> Figures:
    before = await _totals(network, service.pid, client.pid)
    took_s, latencies_s = await _run_load(client, in_flight, value, seconds)
    await asyncio.sleep(settle_s)
    after = await _totals(network, service.pid, client.pid)
    return {**_speed(took_s, latencies_s), **{name: (after[name] - before[name]) / len(latencies_s) for name in after}}


def _speed(took_s: float, latencies_s: Sequence[float]) -> Figures:
    return {
        "per_s": len(latencies_s) / took_s,
        "p50_ms": 1000 * median(latencies_s),
        "p99_ms": 1000 * latencies_s[int(len(latencies_s) * 0.99)],
    }


async def _totals(network: ReadmeNetwork, *programs: int) -> Figures:
    relay, caller, receiver = machines = [network.machines[name] for name in ("relay", CALLER, RECEIVER)]
    roles = {
        "gateways_us": caller.program_pids | receiver.program_pids,
        "relay_us": (relay.program.pid,),
        "valkeys_us": [one.redis_pid for one in machines],
        "programs_us": set(programs),
    }
    used = {role: 1e6 * sum(map(cpu_s, pids)) for role, pids in roles.items()}
    return {
        **used,
        "cpu_us": sum(used.values()),
        "caller_bytes": await caller.stored_bytes(),
        "receiver_bytes": await receiver.stored_bytes(),
        "disk_bytes": sum(written_bytes(pid) for one in machines for pid in one.pids),
    }


async def _idle_cases(networks: Sequence[ReadmeNetwork], seconds: float) -> list[Case]:
    """Measure all machines at once, before any program is attached. The cases only report the figures."""
    await asyncio.sleep(seconds / 4)  # the writes of the start are over by then

    async def measure(name: str) -> Figures:
        return with_ratios(*await asyncio.gather(*(_idle(one.machines[name], seconds) for one in networks)))

    site, relay = (asyncio.create_task(measure(name)) for name in (CALLER, "relay"))
    await asyncio.gather(site, relay)
    return [Case("idle", "site", lambda: site, once=True), Case("idle", "relay", lambda: relay, once=True)]


async def _idle(machine: Machine, seconds: float) -> Figures:
    def totals() -> tuple[float, float, float]:
        return time.monotonic(), sum(map(cpu_s, machine.pids)), sum(map(written_bytes, machine.pids))

    before = totals()
    await asyncio.sleep(seconds)
    took_s, used_s, written = (now - then for now, then in zip(totals(), before, strict=True))
    return {
        "mib": sum(map(resident_bytes, machine.pids)) / 2**20,
        "percent": 100 * used_s / took_s,
        "mb_per_day": written / took_s * 86400 / 1e6,
    }


def _main_estimate_s(settings: Settings) -> float:
    networks = 2 if settings.baseline else 1
    runs = settings.rounds * (len(NODE_LOADS) * (networks + 1) + networks)
    stored_s = settings.rounds * len(STORED_LOADS) * ((networks + 2) * settings.seconds / 3 + networks * SETTLE_S)
    return networks * 2 * NETWORK_S + 1.25 * settings.idle_s + runs * (settings.seconds / 2 + SETTLE_S) + stored_s


def _python_estimate_s(settings: Settings) -> float:
    networks = 2 if settings.baseline else 1
    return networks * 2 * NETWORK_S + settings.rounds * 2 * len(LOADS) * (settings.seconds + networks * SETTLE_S)


PARTS = (
    Part(
        "main", "the README's setup: calls and durable messages beside NATS; idle cost", [start_main], _main_estimate_s
    ),
    Part("python", "the same setup: raw lists and the SDK", [start_python], _python_estimate_s),
)
