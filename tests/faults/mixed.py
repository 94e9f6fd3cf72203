"""The mixed campaign: requests, a topic and an ordered list, under wrong clocks, rollbacks, pauses, kills and cuts."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from random import Random

from tests.faults import injection
from tests.faults.checker import TOPIC, Result, Violation, check
from tests.faults.network import Tasks, open_lines
from tests.faults.parts import PROGRAMS
from tests.faults.route import LOOPBACK, Route
from tests.faults.world import LISTENER_SITE, World
from tests.support.waiting import PATIENCE_S

CALM_S = 3.0
"""Messages are still judged for this long after the last fault, to show that every flow works again."""


class SetupFailed(Exception):
    """The network did not work even without faults."""


@dataclass(frozen=True, slots=True)
class MixedPlan:
    """What to do.

    Attributes:
        duration_s: no fault begins after this time.
        kinds: names from `injection.NAMES`.
        gap_s: mean time between two kills, short pauses or cuts.
        pause_s: how long the subscriber is paused.
        settle_s: longest wait for outstanding messages at the end.
        route: from the gateways to the relays, and between the px members.
        durable: whether to send durable requests too.
    """

    seed: int
    duration_s: float
    kinds: Sequence[str] = injection.NAMES
    gap_s: float = 4.0
    pause_s: float = 150.0
    settle_s: float = 120.0
    programs: Path = PROGRAMS
    workers: int = 0
    route: Route = LOOPBACK
    durable: bool = True


async def run_mixed(plan: MixedPlan, directory: Path) -> tuple[Result, dict[str, int]]:
    """The checker's result, and how often each fault struck.

    Raises:
        SetupFailed: see the logs in `directory`.
    """
    async with AsyncExitStack() as stack:
        lines = await open_lines(stack, plan.route)
        world = World(directory, lines, plan.programs, plan.workers, plan.route, plan.durable)
        stack.callback(world.save_history)
        for site in world.sites.values():
            stack.push_async_callback(site.redis.aclose)
        tasks = await stack.enter_async_context(Tasks())
        background = [tasks.start(part.supervise()) for part in world.parts.values()]
        background += [tasks.start(site.run()) for site in world.sites.values()]
        await world.until(lambda: world.confirmed_since(TOPIC, LISTENER_SITE, 0), PATIENCE_S)
        background.append(tasks.start(world.listener.supervise()))
        campaign = tasks.start(_campaign(plan, world))
        done, _ = await asyncio.wait([campaign, *background], return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
        return campaign.result(), dict(sorted(world.faults.items()))


async def _campaign(plan: MixedPlan, world: World) -> Result:
    if not await world.until(world.all_connected, PATIENCE_S):
        logs = "\n".join(f"{part.name}: {line}" for part in world.parts.values() for line in list(part.last_lines)[-2:])
        raise SetupFailed(f"not every flow worked within {PATIENCE_S:.0f} s. The last log lines:\n{logs}")
    start_s, listener_starts = world.now(), world.listener.starts
    world.note(f"faults begin, seed {plan.seed}")
    async with asyncio.TaskGroup() as lanes:
        for lane in (_short_faults, _long_faults, _subscriber_pauses):
            lanes.create_task(lane(plan, world, Random(f"{plan.seed} {lane.__name__}"), start_s + plan.duration_s))
    world.note("faults are over")
    await asyncio.sleep(CALM_S)
    end_s = world.now()
    while True:
        await asyncio.sleep(2)  # traffic goes on: a gap is reported with the author's next message
        result = check(world.flows.values(), world.rollbacks, start_s, end_s)
        if result.settled or world.now() > end_s + plan.settle_s:
            break
    if world.listener.starts != listener_starts:
        result.violations.append(Violation("the subscriber exited", "topic, listener", "see listener.log", end_s))
    return result


async def _short_faults(plan: MixedPlan, world: World, chance: Random, end_s: float) -> None:
    kinds = [kind for kind in ("kill", "kill", "kill", "pause", "cut") if kind in plan.kinds]
    while kinds and world.now() + (gap_s := chance.expovariate(1 / plan.gap_s)) < end_s:
        await asyncio.sleep(gap_s)
        await injection.SHORT[chance.choice(kinds)](world, Random(chance.random()))
    await asyncio.sleep(end_s - world.now())


async def _long_faults(plan: MixedPlan, world: World, chance: Random, end_s: float) -> None:
    """In rounds, so that each kind strikes equally often."""
    kinds = [kind for kind in injection.LONG if kind in plan.kinds]
    while kinds:
        for kind in chance.sample(kinds, len(kinds)):
            if world.now() >= end_s:
                return
            await injection.LONG[kind](world, Random(chance.random()))
            await injection.works_again(world, TOPIC, list(world.sites))
            await asyncio.sleep(chance.uniform(0, 3))


async def _subscriber_pauses(plan: MixedPlan, world: World, chance: Random, end_s: float) -> None:
    pause_s = min(plan.pause_s, 0.8 * plan.duration_s)
    gap_s = chance.uniform(0.05, 0.15) * pause_s
    while injection.PAUSE_SUBSCRIBER in plan.kinds and world.now() + gap_s + pause_s <= end_s:
        await asyncio.sleep(gap_s)
        await injection.pause_subscriber(world, pause_s)
        gap_s = chance.uniform(1, 2) * pause_s
