"""Runs one action after the other. After each, every message must have its outcome, and both sites must be healthy."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

from tests.faults.checker import Result
from tests.faults.mixed import SetupFailed
from tests.faults.operations.actions import ACTIONS
from tests.faults.operations.checker import DURABLE_REQUEST, check
from tests.faults.operations.world import GAP_S, OperationsPlan, World
from tests.faults.programs_side import LEASED
from tests.support.lean_processes import keep_bytecode


async def run_operations(plan: OperationsPlan, directory: Path) -> tuple[Result, dict[str, int]]:
    """The checker's result, and how often each action ran. The first action with a violation is the last.

    Raises:
        SetupFailed: see the logs in `directory`.
    """
    keep_bytecode()
    world, done = World(plan, directory), Counter[str]()
    async with AsyncExitStack() as stack:
        background = await world.start(stack)
        campaign = asyncio.create_task(_campaign(world, done))
        stack.callback(campaign.cancel)
        for task in (await asyncio.wait([campaign, *background], return_when=asyncio.FIRST_COMPLETED))[0]:
            task.result()
        return campaign.result(), dict(sorted(done.items()))


async def _campaign(world: World, done: Counter[str]) -> Result:
    await world.expect([programs.send(DURABLE_REQUEST, LEASED) for programs in world.programs.values()])
    if (result := check(world.record.history)).violations:
        logs = "\n".join(f"{part.name}: {line}" for part in world.parts for line in list(part.last_lines)[-2:])
        raise SetupFailed(f"{result.violations[0]}. The last log lines:\n{logs}")
    world.gap_s = GAP_S
    for name in _schedule(world):
        done[name] += 1
        world.record.action = name
        world.note(f"{name} begins")
        try:
            await ACTIONS[name](world, Random(f"{world.plan.seed} {name} {done[name]}"))
        except TimeoutError as error:
            world.gave_up = True
            world.record.incident("the action did not finish", f"{error}; status: {await world.problems()}")
        if not world.gave_up:
            await _recover(world)
        result = check(world.record.history)
        world.note(f"{name} ends with {len(result.violations)} violations")
        if result.violations:
            break
    for violation in result.violations[:200]:
        world.note(f"{violation}: {world.record.history.messages.get(violation.key)}", "violations")
    return result


def _schedule(world: World) -> Iterator[str]:
    """In rounds, so that each action runs equally often."""
    plan, chance, end_s = world.plan, Random(world.plan.seed), world.now() + world.plan.duration_s
    while True:
        for name in chance.sample(plan.actions, len(plan.actions)):
            yield name
            if plan.duration_s and world.now() >= end_s:
                return
        if not plan.duration_s:
            return


async def _recover(world: World) -> None:
    world.note("work has to resume")
    await world.expect_all()
    if world.gave_up:
        return
    world.allow_failures()
    await world.expect_traffic()
    for site in await world.read_dead_letters():
        await world.run_command(site, "dead", "purge", "--all")
    end_s = world.now() + world.plan.settle_s
    while (problems := await world.problems()) and world.now() < end_s:
        world.note(f"not healthy yet: {problems}")
        await asyncio.sleep(3)
    for problem in problems:
        world.record.incident("stays unhealthy", problem)
    for part in world.parts:
        if part.crashes:
            world.record.incident("exited by itself", part.name)
