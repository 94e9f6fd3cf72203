"""Runs the faults in rounds while messages cross, and judges the outcome."""

import asyncio
import json
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass
from pathlib import Path
from random import Random

from tests.faults.checker import Result, Violation
from tests.faults.mixed import CALM_S, SetupFailed
from tests.faults.network import Tasks
from tests.faults.partners import injection
from tests.faults.partners.checker import ALWAYS, check
from tests.faults.partners.traffic import CROSSING, FLOWS, Traffic
from tests.faults.partners.world import SITES, World
from tests.faults.route import LOOPBACK, Route


@dataclass(frozen=True, slots=True)
class PartnersPlan:
    """What to do.

    Attributes:
        duration_s: no round of faults begins after this time; there is at least one.
        gap_s: mean time between two kills or cuts.
        settle_s: longest wait for messages to cross again after a fault, and for outstanding ones at the end.
        route: to the relays, from the gateways and from each other.
    """

    seed: int
    route: Route = LOOPBACK
    duration_s: float = 0.0
    gap_s: float = 8.0
    settle_s: float = 120.0


async def run_partners(plan: PartnersPlan, directory: Path) -> tuple[Result, dict[str, int]]:
    """The checker's result, and how often each fault struck.

    Raises:
        SetupFailed: see the logs in `directory`.
    """
    async with AsyncExitStack() as stack, Tasks() as tasks:
        world = World(directory, plan.route, stack, tasks)
        stack.callback(lambda: (directory / "history.json").write_text(json.dumps(asdict(world.history))))
        await world.start()
        traffic = Traffic(world)
        programs = [tasks.start(traffic.run(site)) for site in SITES]
        campaign = tasks.start(_campaign(plan, world, traffic, tasks))
        done, _ = await asyncio.wait([campaign, *programs], return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
        return campaign.result(), dict(sorted(world.faults.items()))


async def _campaign(plan: PartnersPlan, world: World, traffic: Traffic, tasks: Tasks) -> Result:
    await _warm_up(world, traffic)
    world.note(f"faults begin, seed {plan.seed}")
    short_faults = tasks.start(_short_faults(plan, world))
    await _long_faults(plan, world, traffic)
    async with world.short_faults:
        if not short_faults.cancel():
            short_faults.result()
    world.note("faults are over")
    end_s = world.now()
    if not await world.until(lambda: traffic.works(CROSSING, end_s), plan.settle_s):
        world.problems.append(Violation("does not recover", "any flow", "after the last fault", end_s))
    traffic.flows = []
    await world.until(lambda: all(message.outcomes for message in world.history.messages.values()), plan.settle_s)
    await asyncio.sleep(CALM_S)  # for what would arrive twice
    result = check(world.history)
    result.violations += world.problems
    return result


async def _warm_up(world: World, traffic: Traffic) -> None:
    """Durable messages begin once requests cross: until then, a name may be unknown at the other network."""
    for flows in ([flow for flow in CROSSING if not flow.is_durable], CROSSING):
        traffic.flows = flows
        if not await world.until(lambda flows=flows: traffic.works(flows, 0)):
            last = {str(one.flow): one.outcomes for one in world.history.messages.values() if one.outcomes}
            raise SetupFailed(f"not every flow works without faults. Their last outcomes: {last}")
    traffic.flows, start_s = FLOWS, world.now()
    for relay in injection.ALL_RELAYS:
        await injection.back_up(world, relay)
    await asyncio.sleep(CALM_S)
    world.history.calm = (start_s, world.now())


async def _short_faults(plan: PartnersPlan, world: World) -> None:
    chance = Random(f"{plan.seed} short")
    while True:
        await asyncio.sleep(chance.expovariate(1 / plan.gap_s))
        async with world.short_faults:
            await chance.choice(injection.SHORT)(world, Random(chance.random()))


async def _long_faults(plan: PartnersPlan, world: World, traffic: Traffic) -> None:
    chance, end_s = Random(f"{plan.seed} long"), world.now() + plan.duration_s
    steady = [flow for flow in CROSSING if flow.access == ALWAYS]
    while True:
        for fault in injection.one_round(chance):
            await fault(world, Random(chance.random()))
            flows, since_s = CROSSING if fault is injection.share else steady, world.now()
            if not await world.until(lambda flows=flows, since_s=since_s: traffic.works(flows, since_s), plan.settle_s):
                world.problems.append(Violation("does not recover", "any flow", f"after {fault.__name__}", since_s))
                return
        if world.now() >= end_s:
            return
